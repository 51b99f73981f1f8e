kind: chronik
container: chronik
# The preset chronik-X.Y.Z adds the tag.
image: ghcr.io/lspecian/chronik-stream
execArgs: [--attest, /var/lib/chronik]
command: [chronik-server, start]
dataMount: /var/lib/chronik
clientPort: {name: kafka, port: 9092}
peerPorts: {raft: 5001, wal: 9291}
# The admin API key.
generateSecret: true
resources:
  requests: {cpu: 500m, memory: 1Gi}
