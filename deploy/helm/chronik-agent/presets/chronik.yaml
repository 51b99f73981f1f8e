kind: chronik
container: chronik
# Never change this tag: releases with the plain preset `chronik` run on data of this version. chronik-X.Y.Z replaces it.
image: ghcr.io/lspecian/chronik-stream:2.10.4
execArgs: [--attest, /var/lib/chronik]
command: [chronik-server, start]
dataMount: /var/lib/chronik
clientPort: {name: kafka, port: 9092}
peerPorts: {raft: 5001, wal: 9291}
# The admin API key.
generateSecret: true
resources:
  requests: {cpu: 500m, memory: 1Gi}
