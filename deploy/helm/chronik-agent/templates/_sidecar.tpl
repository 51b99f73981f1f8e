{{/* Everything that the agent adds to a pod template. The chart's StatefulSet and the patch for other StatefulSets both use it. */}}
{{- define "chronik.sidecar" -}}
{{- $server := include "chronik.server" . | fromYaml -}}
{{- $name := include "chronik.name" . -}}
{{- $image := include "chronik.image" (list . .Values.agent.image (print "localhost/chronik-agent:" .Chart.AppVersion)) -}}
{{- $selector := list -}}
{{- range $key, $value := include "chronik.selector" . | fromYaml }}{{ $selector = append $selector (print $key "=" $value) }}{{ end -}}
{{- $tls := .Values.tls.existingSecret -}}
{{- $ca := include "chronik.caSecret" . -}}
{{- $secret := include "chronik.serverSecret" . -}}
{{- $host := printf "$(POD_NAME).%s.$(POD_NAMESPACE).svc" $name -}}
{{- $peerHost := .Values.shortPeerNames | ternary (printf "$(POD_NAME).%s" $name) $host -}}
{{- $endpoints := list -}}
{{- range $endpoint, $port := $server.peerPorts -}}
  {{- $endpoints = append $endpoints (printf "%s=%s:%d" $endpoint $peerHost (int $port)) -}}
{{- end -}}
{{- $endpoints = append $endpoints (printf "%s=%s:%d" $server.clientPort.name $host (int $server.clientPort.port)) -}}
{{- $url := printf "%s://localhost:%d" (empty $tls | ternary "http" "https") (int $server.clientPort.port) -}}
{{- $command := concat (list "/chronik-agent/bin/chronik-agent" "exec") ($server.execArgs | default list) (list "--") $server.command -}}
{{- if eq .Values.preset "etcd" }}{{ $command = concat $command (include "chronik.etcdArgs" . | fromYamlArray) }}{{ end -}}
metadata:
  labels:
    {{- include "chronik.podLabels" . | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: {{ $server.container | quote }}
spec:
  serviceAccountName: {{ print $name "-agent" | quote }}
  # Leaves time for the preStop hook, the server's shutdown and any last backup.
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default (include "chronik.store" . | empty | ternary 120 300) | int }}
  initContainers:
    - name: copy-agent
      image: {{ quote $image }}
      {{- with .Values.imagePullPolicy }}
      imagePullPolicy: {{ . }}
      {{- end }}
      args: [copy-binary, /chronik-agent-bin/chronik-agent]
      resources: {{ toJson .Values.agent.resources }}
      securityContext: {{ include "chronik.securityContext" . }}
      volumeMounts:
        - {name: agent-bin, mountPath: /chronik-agent-bin}
    - name: agent
      image: {{ quote $image }}
      {{- with .Values.imagePullPolicy }}
      imagePullPolicy: {{ . }}
      {{- end }}
      # A native sidecar starts before the server and stops after it, so it can upload the last backup.
      restartPolicy: Always
      {{- with include "chronik.agentArgs" . | fromJsonArray }}
      args: {{ toJson . }}
      {{- end }}
      {{- with (.Values.backup).existingSecret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: KUBERNETES_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: CHRONIK_AGENT_NODE_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: CHRONIK_AGENT_ADVERTISE, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: CHRONIK_AGENT_STATEFULSET, value: {{ quote $name }}}
        {{- if (include "chronik.installation" . | fromJson).single }}
        - {name: CHRONIK_AGENT_BOOTSTRAP_EXPECT, value: "1"}
        {{- else }}
        - {name: CHRONIK_AGENT_BOOTSTRAP_EXPECT, value: {{ int .Values.bootstrapExpect | quote }}}
        - {name: CHRONIK_AGENT_RETRY_JOIN, value: 'provider=k8s label_selector="{{ join "," $selector }}"{{ if (.Values.rbac).readNodes }} node_zones=true{{ end }}'}
        {{- end }}
        - {name: CHRONIK_AGENT_SERVER, value: {{ empty $tls | ternary $server.kind (print "etcd=" $url) | quote }}}
        # Host names, because a pod gets a new IP address each time it starts.
        - {name: CHRONIK_AGENT_ENDPOINT, value: {{ join "," $endpoints | quote }}}
        - {name: CHRONIK_AGENT_ENCRYPT_KEY_FILE, value: /etc/chronik-agent/key}
        - {name: CHRONIK_AGENT_METRICS, value: "0.0.0.0:7948"}
        {{- if $secret }}
        - {name: CHRONIK_AGENT_SERVER_SECRET_FILE, value: /etc/server-secret/secret}
        {{- end }}
        {{- if $tls }}
        - {name: CHRONIK_AGENT_SERVER_CA_FILE, value: /etc/server-tls/ca.crt}
        - {name: CHRONIK_AGENT_SERVER_CERT_FILE, value: /etc/server-tls/tls.crt}
        - {name: CHRONIK_AGENT_SERVER_KEY_FILE, value: /etc/server-tls/tls.key}
        {{- end }}
        {{- range .Values.agent.env }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: agent-metrics, containerPort: 7948}
      # Tolerant, because restarting an agent does not help an overloaded node.
      livenessProbe:
        httpGet: {path: /livez, port: 7948}
        periodSeconds: 20
        timeoutSeconds: 15
        failureThreshold: 6
      resources: {{ toJson .Values.agent.resources }}
      securityContext: {{ include "chronik.securityContext" . }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/chronik-agent, subPath: agent}
        - {name: agent-key, mountPath: /etc/chronik-agent, readOnly: true}
        - {name: agent-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- if $secret }}
        - {name: server-secret, mountPath: /etc/server-secret, readOnly: true}
        {{- end }}
        {{- if $tls }}
        - {name: server-tls, mountPath: /etc/server-tls, readOnly: true}
        {{- end }}
        {{- if $ca }}
        - {name: agent-ca, mountPath: /etc/agent-ca, readOnly: true}
        {{- end }}
        {{- if (.Values.backup).existingKeySecret }}
        - {name: agent-backup-key, mountPath: /etc/backup-key, readOnly: true}
        {{- end }}
        {{- if (.Values.backup).existingClaim }}
        - {name: agent-backup, mountPath: /var/backups/chronik-agent}
        {{- end }}
        {{- range .Values.agent.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  containers:
    - name: {{ $server.container | quote }}
      command:
        {{- concat $command ($server.extraArgs | default list) | toYaml | nindent 8 }}
      {{- if or $tls $ca $server.env }}
      env:
        {{- if $tls }}
        - {name: ETCDCTL_ENDPOINTS, value: {{ quote $url }}}
        - {name: ETCDCTL_CACERT, value: /etc/server-tls/ca.crt}
        - {name: ETCDCTL_CERT, value: /etc/server-tls/tls.crt}
        - {name: ETCDCTL_KEY, value: /etc/server-tls/tls.key}
        {{- end }}
        {{- if $ca }}
        {{- $dataDir := join " " $server.command | regexFind "--data-dir[= ][^ ]+" | trimPrefix "--data-dir" | trimAll "= " | default $server.dataMount }}
        - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:{{ int $server.clientPort.port }}"}
        - {name: ETCDCTL_CACERT, value: {{ print $dataDir "/.chronik-ca.crt" | quote }}}
        - {name: ETCDCTL_CERT, value: {{ print $dataDir "/.chronik-tls.crt" | quote }}}
        - {name: ETCDCTL_KEY, value: {{ print $dataDir "/.chronik-tls.key" | quote }}}
        {{- end }}
        {{- range $server.env }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
      # Ready means that the server votes, and has caught up since its start. No other pod's fault may fail this probe,
      # because a rollout deletes all unready pods at once.
      readinessProbe:
        exec: {command: [/chronik-agent/bin/chronik-agent, health, --for, ready]}
        {{- merge dict ($server.readinessProbe | default dict) (dict "periodSeconds" 2 "timeoutSeconds" 10 "failureThreshold" 3) | toYaml | nindent 8 }}
      {{- with pick $server "livenessProbe" "startupProbe" }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      # Removes the server from its cluster on a scale-down, but not on a restart.
      lifecycle:
        preStop:
          exec: {command: [/chronik-agent/bin/chronik-agent, leave, --if-scaled-down, --timeout, 90s]}
      volumeMounts:
        - {name: agent-bin, mountPath: /chronik-agent/bin, readOnly: true}
        {{- if $secret }}
        - {name: server-secret, mountPath: /etc/server-secret, readOnly: true}
        {{- end }}
        {{- if $tls }}
        - {name: server-tls, mountPath: /etc/server-tls, readOnly: true}
        {{- end }}
        {{- if $ca }}
        - {name: agent-ca, mountPath: /etc/agent-ca, readOnly: true}
        {{- end }}
        {{- range $server.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
    {{- range .Values.extraContainers }}
    - {{ toJson . }}
    {{- end }}
  volumes:
    - name: agent-bin
      emptyDir: {}
    - name: agent-key
      secret: {secretName: {{ .Values.gossip.existingSecret | default (print $name "-gossip") | quote }}, defaultMode: 0440}
    # The service account's token, which only the agent's container mounts.
    - name: agent-token
      projected:
        sources:
          - serviceAccountToken: {path: token}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
          - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
    {{- if $secret }}
    - name: server-secret
      secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
    {{- end }}
    {{- if $tls }}
    - name: server-tls
      secret: {secretName: {{ quote $tls }}, defaultMode: 0440}
    {{- end }}
    {{- with $ca }}
    - name: agent-ca
      secret: {secretName: {{ quote . }}, defaultMode: 0440, items: [{key: ca.pem, path: ca.pem}]}
    {{- end }}
    {{- with (.Values.backup).existingKeySecret }}
    - name: agent-backup-key
      secret: {secretName: {{ quote . }}, defaultMode: 0440, items: [{key: backup.key, path: backup.key}]}
    {{- end }}
    {{- with (.Values.backup).existingClaim }}
    - name: agent-backup
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end -}}

{{/* Flags, because an older agent would ignore variables, and leave etcd open or without backups. */}}
{{- define "chronik.agentArgs" -}}
{{- $args := include "chronik.tlsArgs" . | fromJsonArray -}}
{{- if (include "chronik.installation" . | fromJson).auth }}{{ $args = append $args "--etcd-enable-auth" }}{{ end -}}
{{- if and (eq .Values.preset "etcd") (include "chronik.installation" . | fromJson).autoDefrag }}{{ $args = append $args "--auto-defrag" }}{{ end -}}
{{- $backup := .Values.backup | default dict -}}
{{- if and $backup.url $backup.existingClaim }}{{ fail "backup.url and backup.existingClaim are both set: unset one" }}{{ end -}}
{{- range $key, $value := pick $backup "autoRecover" "restoreFrom" -}}
  {{- if and $value (hasPrefix "chronik" $.Values.preset) }}{{ fail (printf "backup.%s is not supported with preset %q: unset it" $key $.Values.preset) }}{{ end -}}
{{- end -}}
{{- $store := include "chronik.store" . -}}
{{- if $store -}}
  {{- $args = append $args (print "--backup=" $store) -}}
  {{- with $backup.restoreFrom -}}
    {{- if eq (trimSuffix "/" .) (trimSuffix "/" $store) }}{{ fail (printf "backup.restoreFrom and the release's own store are both %s: give the release a new store" .) }}{{ end -}}
    {{- $args = append $args (print "--restore-from=" .) -}}
  {{- end -}}
  {{- if $backup.existingKeySecret }}{{ $args = append $args "--backup-key-file=/etc/backup-key/backup.key" }}{{ end -}}
  {{- with $backup.interval }}{{ $args = append $args (print "--backup-interval=" .) }}{{ end -}}
  {{- with $backup.retention }}{{ $args = append $args (print "--backup-retention=" .) }}{{ end -}}
  {{- if $backup.autoRecover }}{{ $args = append $args "--auto-recover" }}{{ end -}}
{{- else -}}
  {{- range $key, $value := $backup -}}
    {{- if $value }}{{ fail (printf "backup.%s needs a store: set backup.url or backup.existingClaim" $key) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toJson $args -}}
{{- end -}}

{{- define "chronik.securityContext" -}}
{{- $context := fromYaml "{readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}" -}}
{{- range $key, $value := .Values.containerSecurityContext }}{{ $_ := set $context $key $value }}{{ end -}}
{{- toJson $context -}}
{{- end -}}

{{/* `exec` adds the cluster flags, and advertises the agent's client endpoint. */}}
{{- define "chronik.etcdArgs" -}}
{{- $server := include "chronik.server" . | fromYaml -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
- --listen-peer-urls={{ $scheme }}://0.0.0.0:{{ int $server.peerPorts.peer }}
- --listen-client-urls={{ $scheme }}://0.0.0.0:{{ int $server.clientPort.port }}
{{- with (include "chronik.installation" . | fromJson).compaction }}
- --auto-compaction-retention={{ . }}
{{- end }}
{{- with include "chronik.serverMetricsPort" . }}
- --listen-metrics-urls=http://0.0.0.0:{{ . }}
{{- end }}
{{- if .Values.tls.existingSecret }}
- --cert-file=/etc/server-tls/tls.crt
- --key-file=/etc/server-tls/tls.key
{{- if .Values.tls.clientAuth }}
- --client-cert-auth
- --trusted-ca-file=/etc/server-tls/ca.crt
{{- end }}
- --peer-cert-file=/etc/server-tls/tls.crt
- --peer-key-file=/etc/server-tls/tls.key
- --peer-client-cert-auth
- --peer-trusted-ca-file=/etc/server-tls/ca.crt
{{- end }}
{{- end -}}
