# For a parent chart's `condition`. This chart ignores it.
enabled: true

# The objects are named RELEASE, RELEASE-nameOverride or fullnameOverride: NAME below. Set one of these in a subchart.
# Choose at installation, because a new name means new, empty volumes.
nameOverride: ""
fullnameOverride: ""

# Defaults for `server`, from presets/: etcd, chronik-X.Y.Z, or none. X.Y.Z is the version of Chronik, 2.12 or later, which no chart upgrade changes.
# Only `helm upgrade` accepts plain `chronik`, and only if the release's preset has named a version before, which it keeps.
preset: etcd

# The number of pods: odd, or 0. If unset, an installation has 3, and an upgrade keeps the number that `kubectl scale` set.
# A release that is installed with 1 grows only through this value.
replicas: null

# The number of servers that bootstrap a cluster of several pods. It does not follow the replicas.
bootstrapExpect: 3

# The pause between the pods of a rollout. It must exceed the DNS cache time, 30 s in CoreDNS, or the remaining servers may have only
# each other's old addresses.
minReadySeconds: 35

# The time that a pod has to stop. If unset, 120, or 300 with `backup`, whose last backup must fit into it.
terminationGracePeriodSeconds: null

# true: create no StatefulSet, but a patch that adds the agent to yours. NAME must be the name of that StatefulSet.
patchOnly: false

# Each key here replaces the preset's, but the parts of `image` and resource limits alone are merged with it.
server: {}
  # kind: etcd                # the agent's --server
  # container: etcd           # the name of the server's container
  # image: {tag: v3.5.33}     # like agent.image
  # command: [etcd]           # what `chronik-agent exec` starts
  # execArgs: []              # flags for `chronik-agent exec`
  # extraArgs: []             # appended to the command
  # env: []
  # dataMount: /var/lib/etcd  # where the persistent volume is mounted
  # clientPort: {name: client, port: 2379}  # the ports have the names of the driver's endpoints
  # peerPorts: {peer: 2380}
  # resources: {requests: {cpu: 100m, memory: 256Mi}}
  # generateSecret: false     # generate the agent's --server-secret-file
  # existingSecret: ""        # or take it from the key `secret` of this Secret; for etcd, root:PASSWORD
  # extraVolumeMounts: []
  # readinessProbe: {periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 3}
  # livenessProbe: {}         # none by default, because a server may have to wait for its cluster indefinitely
  # startupProbe: {}

etcd:
  # The history to keep, such as 1h, or 0 for all of it. If unset, `helm install` onto new volumes uses 1h, an upgrade keeps the
  # release's setting, and `helm template` sets none.
  autoCompactionRetention: null
  # Defragment one member at a time, and clear the NOSPACE alarm. If unset, `helm install` onto new volumes turns it on, an upgrade
  # keeps the release's setting, and `helm template` leaves it off.
  autoDefrag: null

auth:
  # Turn on etcd's authentication, with root:PASSWORD from server.existingSecret or else from the generated Secret NAME-admin.
  # If unset, `helm install` onto new volumes turns it on unless `tls` requires client certificates, and an upgrade keeps the
  # release's setting. `helm template` needs a value, and with true also server.existingSecret.
  enabled: null

# Backups by the agents. Set url or existingClaim, and give each release its own.
backup:
  # The agent's --backup, such as s3://BUCKET/PREFIX.
  url: ""
  # Or a claim that all pods can mount at once (ReadWriteMany).
  existingClaim: ""
  # Another cluster's store, or a snapshot file in agent.extraVolumeMounts. A release with no data and an empty store starts from it.
  # It is only read.
  restoreFrom: ""
  # A Secret whose key `backup.key` has age keys that encrypt the backups. Keep a copy outside Kubernetes: every restore needs it.
  existingKeySecret: ""
  # If unset, 5m and 7d.
  interval: ""
  retention: ""
  # Recover from a lost majority without a command, once every pod is running and has reported what data it has.
  autoRecover: false
  # A Secret whose keys become the agent's variables, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.
  existingSecret: ""
  # Or a workload identity for the service account NAME-agent, such as {eks.amazonaws.com/role-arn: ARN}.
  serviceAccountAnnotations: {}

# A CronJob that saves etcd snapshots as JOB.db on a claim of yours. It deletes none, and the agents do not use them: prefer `backup`.
snapshots:
  schedule: ""
  existingClaim: ""

agent:
  # A full name, or any of registry, repository, tag and digest. The default tag is the chart's appVersion.
  # global.imageRegistry replaces the registry, except in a full name.
  # image: {repository: localhost/chronik-agent}
  extraVolumeMounts: []
  # Further settings, such as {name: CHRONIK_AGENT_VOTERS, value: "5"}.
  env: []
  resources:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 256Mi}

gossip:
  # A Secret with the gossip keys under `key`. If unset, the chart generates NAME-gossip and keeps it across upgrades.
  # Rendering without access to the cluster needs it.
  existingSecret: ""

storage:
  # false: each pod loses its data when it is deleted. For development.
  enabled: true
  size: 8Gi
  className: null
  # The StatefulSet's persistentVolumeClaimRetentionPolicy. With `whenScaled: Delete`, scaling to 0 deletes all data.
  retentionPolicy: {}

# The client Service. It also takes type, clusterIP, loadBalancerClass, loadBalancerSourceRanges and externalTrafficPolicy.
service:
  labels: {}
  annotations: {}

headlessService:
  labels: {}
  annotations: {}

rbac:
  # Create a ClusterRole with which the agents read their zones from the nodes. Since Kubernetes 1.35, they need none.
  readNodes: false

# Client and peer TLS for the etcd preset. Choose it at installation, because etcd stores the scheme of its peer URLs.
tls:
  # Mutual TLS, with certificates that each pod issues and renews itself.
  auto: false
  # A Secret whose key `ca.pem` has the CA's certificate and key. If unset, the chart generates NAME-ca, and keeps it.
  existingCaSecret: ""
  # Further DNS names or addresses by which clients connect. The client Service's are included.
  names: []
  # If unset, 7d.
  lifetime: ""
  # Also accept plain connections, while a running release moves to TLS.
  allowPlain: false
  # Instead of `auto`, your own certificate.
  # A Secret with ca.crt, tls.crt and tls.key. The certificate must allow server and client authentication, and name localhost,
  # NAME-client.NAMESPACE.svc, *.NAME.NAMESPACE.svc and *.NAME.NAMESPACE.svc.cluster.local.
  existingSecret: ""
  # Require a certificate from clients.
  clientAuth: true

networkPolicy:
  # Close all ports to other pods, except as listed below. If unset, `helm install` onto new volumes turns it on, an upgrade keeps
  # the release's setting, and `helm template` turns it on but leaves the client port open to all.
  enabled: null
  # Who may connect to the client port and to the metrics. The defaults are all pods in this namespace, and all pods.
  # Clients of a LoadBalancer or NodePort Service need an ipBlock.
  clients:
    - podSelector: {}
  scrapers:
    - namespaceSelector: {}

# Objects for the Prometheus Operator.
monitoring:
  # Scrapes the agents, and etcd on port 2381, which this opens.
  podMonitor: false
  # The rules cover every release, so enable them in only one.
  alerts: false
  labels: {}

# How strictly the pods are spread: ScheduleAnyway or DoNotSchedule.
spread:
  nodes: ScheduleAnyway
  zones: ScheduleAnyway
  # With DoNotSchedule, a pod stays pending rather than join another while fewer nodes or zones than this are available.
  # If unset, `helm install` onto new volumes uses 3, an upgrade keeps the release's setting, and `helm template` sets none.
  minDomains: null

# Advertise POD.NAME to the other servers, without the namespace, as existing installations of the plain manifest do.
shortPeerNames: false
# Select pods by `app` alone, the only label that they have in the plain manifest of 0.1.1.
selectByAppLabel: false

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise each start would make the agent's private files writable by the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Each key replaces the default: a read-only root, no privilege escalation and no capabilities.
containerSecurityContext: {}

commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}
extraVolumes: []
extraContainers: []
updateStrategy: {}
imagePullPolicy: ""
# global.imagePullSecrets are added to these.
imagePullSecrets: []
nodeSelector: {}
tolerations: []
# Unless this has a podAntiAffinity, the chart adds one that prefers separate nodes.
affinity: {}
priorityClassName: ""
