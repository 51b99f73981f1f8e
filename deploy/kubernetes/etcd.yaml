# Three etcd servers, each with an agent sidecar in its pod. docs/how-to/kubernetes.md explains how to deploy and scale them.
apiVersion: v1
kind: Service
metadata:
  name: etcd
spec:
  clusterIP: None
  # The pods must discover each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports:
    - {name: gossip, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946}
    - {name: peer, port: 2380}
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: etcd}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
spec:
  serviceName: etcd
  replicas: 3
  # Start all pods in parallel, because none is ready until a majority is running.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  template:
    metadata:
      labels: {app: etcd}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      initContainers:
        # A native sidecar, which its restart policy keeps running for as long as the server.
        - name: agent
          image: localhost/chronik-agent:0.2.0
          restartPolicy: Always
          env:
            - {name: CHRONIK_AGENT_NODE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CHRONIK_AGENT_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: CHRONIK_AGENT_RETRY_JOIN, value: provider=dns name=_gossip._udp.etcd search=yes}
            - {name: CHRONIK_AGENT_BOOTSTRAP_EXPECT, value: "3"}
            - {name: CHRONIK_AGENT_SERVER, value: etcd}
            # Use host names, because a pod gets a new IP address each time it starts.
            - {name: CHRONIK_AGENT_ENDPOINT, value: "peer=$(CHRONIK_AGENT_NODE_NAME).etcd:2380,client=$(CHRONIK_AGENT_NODE_NAME).etcd:2379"}
            - {name: CHRONIK_AGENT_ENCRYPT_KEY_FILE, value: /etc/chronik-agent/key}
          livenessProbe:
            exec: {command: [/chronik-agent, health]}
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/chronik-agent, subPath: agent}
            - {name: key, mountPath: /etc/chronik-agent, readOnly: true}
      containers:
        - name: etcd
          image: localhost/etcd-beside-agent:v3.5.17
          args:
            - --
            - etcd
            - --data-dir=/var/lib/etcd/data
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://{{ node.name }}.etcd:2379
          ports:
            - {name: client, containerPort: 2379}
          # A rolling update moves on to the next pod once this server is a voter.
          readinessProbe:
            exec: {command: [/usr/local/bin/chronik-agent, health, --for, vote]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd, subPath: etcd}
      volumes:
        - name: key
          secret: {secretName: chronik-agent, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 8Gi}}
