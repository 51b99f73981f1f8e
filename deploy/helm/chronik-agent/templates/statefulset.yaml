{{- $name := include "chronik.name" . }}
{{- if not .Values.patchOnly }}
{{- $server := include "chronik.server" . | fromYaml }}
{{- include "chronik.refuseUnsafeRollout" . }}
{{- $pod := include "chronik.sidecar" . | fromYaml }}
{{- if $pod.Error }}{{ fail $pod.Error }}{{ end }}

{{- $container := first $pod.spec.containers }}
{{- $_ := set $container "image" $server.image }}
{{- $_ = set $container "resources" ($server.resources | default dict) }}
{{- $_ = set $container "securityContext" (include "chronik.securityContext" . | fromYaml) }}
{{- $_ = set $container "ports" (list (dict "name" $server.clientPort.name "containerPort" $server.clientPort.port)) }}
{{- with include "chronik.serverMetricsPort" . }}
  {{- $_ = set $container "ports" (append $container.ports (dict "name" "server-metrics" "containerPort" (int .))) }}
{{- end }}
{{- with .Values.imagePullPolicy }}{{ $_ = set $container "imagePullPolicy" . }}{{ end }}
{{- $data := dict "name" "data" "mountPath" $server.dataMount "subPath" $server.container }}
{{- $_ = set $container "volumeMounts" (concat (list $data (dict "name" "tmp" "mountPath" "/tmp")) $container.volumeMounts) }}

{{- $_ = set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" "tmp" "emptyDir" dict)) }}
{{- $isPersistent := dig "enabled" true .Values.storage }}
{{- if not $isPersistent }}{{ $_ = set $pod.spec "volumes" (append $pod.spec.volumes (dict "name" "data" "emptyDir" dict)) }}{{ end }}
{{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "agent-bin,tmp" }}
{{- $_ = set $pod.metadata "annotations" (merge $pod.metadata.annotations .Values.podAnnotations $evictable) }}
{{- with include "chronik.pullSecrets" . | fromJsonArray }}{{ $_ = set $pod.spec "imagePullSecrets" . }}{{ end }}
{{- $minDomains := (include "chronik.installation" . | fromJson).minDomains }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
  {{- if $value }}{{ $_ = set $pod.spec $key $value }}{{ end }}
{{- end }}
{{- /* The scheduler ignores every ScheduleAnyway constraint on a node that has no zone label, so this spreads the pods there. */}}
{{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "chronik.selector" . | fromYaml)) }}
{{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $sameNode)) }}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if not (hasKey $affinity "podAntiAffinity") }}{{ $_ = set $affinity "podAntiAffinity" $apart }}{{ end }}
{{- $_ = set $pod.spec "affinity" $affinity }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "chronik.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ include "chronik.replicas" . }}
  # Start all pods in parallel, because none is ready until a majority is running.
  podManagementPolicy: Parallel
  # DNS caches must forget a pod's old address before the next pod restarts.
  minReadySeconds: {{ int .Values.minReadySeconds }}
  {{- with .Values.updateStrategy }}
  updateStrategy: {{ toJson . }}
  {{- end }}
  {{- with .Values.storage.retentionPolicy }}
  persistentVolumeClaimRetentionPolicy: {{ toJson . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "chronik.appLabel" . | nindent 6 }}
  template:
    metadata:
      {{- toYaml $pod.metadata | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      # A server could mistake variables such as ETCD_CLIENT_PORT for its own settings.
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      topologySpreadConstraints:
        {{- range $key, $policy := dict "kubernetes.io/hostname" .Values.spread.nodes "topology.kubernetes.io/zone" .Values.spread.zones }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $policy }}
          nodeTaintsPolicy: Honor
          {{- if and $minDomains (eq $policy "DoNotSchedule") }}
          # A drained node does not count, so the spread over the others would otherwise look even.
          minDomains: {{ int $minDomains }}
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "chronik.selector" $ | nindent 14 }}
        {{- end }}
      {{- toYaml $pod.spec | nindent 6 }}
  {{- if $isPersistent }}
  {{- /* Immutable, so it gets no labels. */}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ quote .Values.storage.size }}}}
        {{- if kindIs "string" .Values.storage.className }}
        storageClassName: {{ quote .Values.storage.className }}
        {{- end }}
  {{- end }}
{{- end }}
