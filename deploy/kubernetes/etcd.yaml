# Three etcd servers, each with an agent sidecar; see docs/how-to/kubernetes.md.
# Generated from deploy/helm/chronik-agent by deploy/kubernetes/generate. Do not edit.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "etcd"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: "etcd"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "etcd-agent"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
  annotations:
    chronik-agent/installation: '{"auth":false,"networkPolicy":false}'
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "etcd-agent"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
rules:
  # To discover the other agents.
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
  # To follow the replicas and their ordinals.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: ["etcd"], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "etcd-agent"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: "etcd-agent"}
subjects:
  - {kind: ServiceAccount, name: "etcd-agent"}
---
# Gives each pod its host name.
apiVersion: v1
kind: Service
metadata:
  name: "etcd"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
spec:
  clusterIP: None
  # The servers must reach each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: "etcd"
  ports:
    - {name: gossip, port: 7946, protocol: UDP}
    - {name: gossip-tcp, port: 7946}
    - {name: "peer", port: 2380}
    - {name: "client", port: 2379}
---
# For clients. Lists only the servers that vote and have a leader.
apiVersion: v1
kind: Service
metadata:
  name: "etcd-client"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
spec:
  selector:
    app: "etcd"
  ports:
    - {name: "client", port: 2379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "etcd"
  labels:
    app: etcd
    app.kubernetes.io/instance: etcd
    app.kubernetes.io/name: chronik-agent
    app.kubernetes.io/version: 0.11.0
spec:
  serviceName: "etcd"
  replicas: 3
  # Start all pods in parallel, because none is ready until a majority is running.
  podManagementPolicy: Parallel
  # DNS caches must forget a pod's old address before the next pod restarts.
  minReadySeconds: 35
  selector:
    matchLabels:
      app: "etcd"
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: agent-bin,tmp
        kubectl.kubernetes.io/default-container: etcd
      labels:
        app: etcd
        app.kubernetes.io/instance: etcd
        app.kubernetes.io/name: chronik-agent
    spec:
      automountServiceAccountToken: false
      # A server could mistake variables such as ETCD_CLIENT_PORT for its own settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app: "etcd"
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app: "etcd"
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: etcd
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - command:
        - /chronik-agent/bin/chronik-agent
        - exec
        - --
        - etcd
        - --data-dir=/var/lib/etcd/data
        - --listen-peer-urls=http://0.0.0.0:2380
        - --listen-client-urls=http://0.0.0.0:2379
        env:
        - name: ETCD_AUTO_COMPACTION_RETENTION
          valueFrom:
            configMapKeyRef:
              key: retention
              name: etcd-compaction
              optional: true
        image: quay.io/coreos/etcd:v3.5.33
        lifecycle:
          preStop:
            exec:
              command:
              - /chronik-agent/bin/chronik-agent
              - leave
              - --if-scaled-down
              - --timeout
              - 90s
        name: etcd
        ports:
        - containerPort: 2379
          name: client
        readinessProbe:
          exec:
            command:
            - /chronik-agent/bin/chronik-agent
            - health
            - --for
            - ready
          failureThreshold: 3
          periodSeconds: 2
          timeoutSeconds: 10
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /var/lib/etcd
          name: data
          subPath: etcd
        - mountPath: /tmp
          name: tmp
        - mountPath: /chronik-agent/bin
          name: agent-bin
          readOnly: true
      initContainers:
      - args:
        - copy-binary
        - /chronik-agent-bin/chronik-agent
        image: localhost/chronik-agent:0.11.0
        name: copy-agent
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 50m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /chronik-agent-bin
          name: agent-bin
      - env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: KUBERNETES_NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: CHRONIK_AGENT_NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: CHRONIK_AGENT_ADVERTISE
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: CHRONIK_AGENT_STATEFULSET
          value: etcd
        - name: CHRONIK_AGENT_BOOTSTRAP_EXPECT
          value: "3"
        - name: CHRONIK_AGENT_RETRY_JOIN
          value: provider=k8s label_selector="app=etcd"
        - name: CHRONIK_AGENT_SERVER
          value: etcd
        - name: CHRONIK_AGENT_ENDPOINT
          value: peer=$(POD_NAME).etcd:2380,client=$(POD_NAME).etcd.$(POD_NAMESPACE).svc:2379
        - name: CHRONIK_AGENT_ENCRYPT_KEY_FILE
          value: /etc/chronik-agent/key
        - name: CHRONIK_AGENT_METRICS
          value: 0.0.0.0:7948
        image: localhost/chronik-agent:0.11.0
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /livez
            port: 7948
          periodSeconds: 20
          timeoutSeconds: 15
        name: agent
        ports:
        - containerPort: 7948
          name: agent-metrics
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 50m
            memory: 32Mi
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /var/lib/chronik-agent
          name: data
          subPath: agent
        - mountPath: /etc/chronik-agent
          name: agent-key
          readOnly: true
        - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          name: agent-token
          readOnly: true
      serviceAccountName: etcd-agent
      terminationGracePeriodSeconds: 120
      volumes:
      - emptyDir: {}
        name: agent-bin
      - name: agent-key
        secret:
          defaultMode: 288
          secretName: chronik-agent
      - name: agent-token
        projected:
          sources:
          - serviceAccountToken:
              path: token
          - configMap:
              items:
              - key: ca.crt
                path: ca.crt
              name: kube-root-ca.crt
          - downwardAPI:
              items:
              - fieldRef:
                  fieldPath: metadata.namespace
                path: namespace
      - emptyDir: {}
        name: tmp
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "8Gi"}}
