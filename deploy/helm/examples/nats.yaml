# Values that add the agent to an existing StatefulSet of NATS servers, such as nats-statefulset.yaml.
patchOnly: true
preset: none
server:
  kind: nats
  container: nats
  execArgs: [--attest, /var/lib/nats]
  # The password of the clients' user `app`, in the Secret nats-admin.
  generateSecret: true
  command: [nats-server]
  clientPort: {name: nats, port: 4222}
  peerPorts: {nats-route: 6222}
