# The agent as a discovery sidecar of an ordinary application. See docs/how-to/kubernetes-deployment.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: web-discovery
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: web-discovery
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: web-discovery}
subjects:
  - {kind: ServiceAccount, name: web}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      # The agents have a label of their own, so that they do not wait for earlier pods without the sidecar.
      labels: {app: web, chronik-agent: web}
    spec:
      serviceAccountName: web
      # The usual 30 s for the application, and then 30 s for the agent to hand its vote over.
      terminationGracePeriodSeconds: 60
      # A node that fails should not take a majority with it. Each revision is spread on its own, so that a rollout ends even.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: web}}
          matchLabelKeys: [pod-template-hash]
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: agent
          image: localhost/chronik-agent:0.11.0
          # A sidecar: it starts before the application, and stops after it.
          restartPolicy: Always
          args:
            - --retry-join=provider=k8s label_selector="chronik-agent=web"
            - --encrypt-key-file=/etc/gossip/key
            - --endpoint=web=:8080
            - --endpoint-check=web=http:/
            - --metrics=0.0.0.0:7948
            # Only for /v1/quorum.
            - --bootstrap-expect=3
            - --replace-voters
          env:
            # The address that the provider lists and the kubelet probes. A dual-stack pod has another.
            - {name: CHRONIK_AGENT_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          startupProbe:
            httpGet: {path: "/readyz?for=startup", port: 7948}
            periodSeconds: 1
            failureThreshold: 120
          # Tolerant, because restarting an agent does not help an overloaded node.
          livenessProbe:
            httpGet: {path: /livez, port: 7948}
            periodSeconds: 20
            timeoutSeconds: 15
            failureThreshold: 6
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent-state, mountPath: /var/lib/chronik-agent}
            - {name: gossip-key, mountPath: /etc/gossip}
      containers:
        - name: app
          image: docker.io/nginxinc/nginx-unprivileged:1.27
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: agent-state
          emptyDir: {}
        - name: gossip-key
          secret: {secretName: web-gossip, defaultMode: 0440}
