{{/* `helm upgrade --reuse-values` ignores the new values.yaml, so a template must accept the absence of any value added after 0.2.0. */}}

{{/* The preset, with each key of `server` replacing the preset's. Rejects values that the schema cannot. */}}
{{- define "chronik.server" -}}
{{- $server := .Files.Get (printf "presets/%s.yaml" (splitList "-" .Values.preset | first)) | fromYaml -}}
{{- if hasPrefix "chronik" .Values.preset -}}
  {{- $_ := set $server "image" (print $server.image ":" (include "chronik.installation" . | fromJson).chronikVersion) -}}
{{- end -}}
{{- $preset := deepCopy $server -}}
{{- range $key, $value := .Values.server }}{{ $_ := set $server $key $value }}{{ end -}}
{{- $_ := set $server "image" (include "chronik.image" (list . (.Values.server).image $preset.image)) -}}
{{- /* Limits alone keep the preset's other requests. Kubernetes requests a limited resource in full. */ -}}
{{- if and ($server.resources).limits (not ($server.resources).requests) $preset.resources -}}
  {{- range keys $server.resources.limits }}{{ $_ := unset $preset.resources.requests . }}{{ end -}}
  {{- $_ := set $server "resources" (merge $preset.resources $server.resources) -}}
{{- end -}}
{{- if (include "chronik.installation" . | fromJson).auth }}{{ $_ := set $server "generateSecret" true }}{{ end -}}
{{- range $key, $value := dict "tls.auto" .Values.tls.auto "auth.enabled" (.Values.auth).enabled "snapshots.schedule" (.Values.snapshots).schedule "etcd.autoDefrag" (.Values.etcd).autoDefrag "etcd.autoCompactionRetention" (.Values.etcd).autoCompactionRetention -}}
  {{- if and $value (ne $.Values.preset "etcd") }}{{ fail (printf "%s is not supported with preset %q: unset it" $key $.Values.preset) }}{{ end -}}
{{- end -}}
{{- $required := list "kind" "container" "command" "clientPort" -}}
{{- if not .Values.patchOnly }}{{ $required = concat $required (list "image" "dataMount") }}{{ end -}}
{{- range $required -}}
  {{- if not (get $server .) }}{{ fail (printf "server.%s is not set: set it, or choose a preset" .) }}{{ end -}}
{{- end -}}
{{- if and .Values.tls.existingSecret (ne .Values.preset "etcd") -}}
  {{- fail (printf "tls.existingSecret is not supported with preset %q: unset it, and configure TLS in the server's own settings" .Values.preset) -}}
{{- end -}}
{{- if and .Values.tls.existingSecret .Values.shortPeerNames -}}
  {{- fail "a wildcard certificate cannot cover short peer names: unset shortPeerNames or tls.existingSecret" -}}
{{- end -}}
{{- toYaml $server -}}
{{- end -}}

{{- define "chronik.replicas" -}}
{{- $replicas := .Values.replicas -}}
{{- if kindIs "invalid" $replicas -}}
  {{- $replicas = lookup "apps/v1" "StatefulSet" .Release.Namespace (include "chronik.name" .) | dig "spec" "replicas" 3 -}}
{{- end -}}
{{- $replicas = int $replicas -}}
{{- $expect := int .Values.bootstrapExpect -}}
{{- if and .Release.IsInstall (gt $replicas 1) (lt $replicas $expect) -}}
  {{- fail (printf "replicas=%d cannot bootstrap a cluster: install with replicas=%d, and scale down once the pods are ready" $replicas $expect) -}}
{{- end -}}
{{- $replicas -}}
{{- end -}}

{{/* The name of the Secret for --server-secret-file, or nothing. */}}
{{- define "chronik.serverSecret" -}}
{{- $server := include "chronik.server" . | fromYaml -}}
{{- if $server.existingSecret }}{{ $server.existingSecret }}{{ else if $server.generateSecret }}{{ include "chronik.name" . }}-admin{{ end -}}
{{- end -}}

{{/* The agent's --backup, or nothing. */}}
{{- define "chronik.store" -}}
{{- if (.Values.backup).url }}{{ .Values.backup.url }}{{ else if (.Values.backup).existingClaim }}/var/backups/chronik-agent{{ end -}}
{{- end -}}

{{/* The port on which etcd serves metrics without a client certificate, or nothing. */}}
{{- define "chronik.serverMetricsPort" -}}
{{- $isConfigured := regexMatch "(?i)listen.metrics.urls" (toJson .Values.server) -}}
{{- if and .Values.monitoring.podMonitor (eq .Values.preset "etcd") (not .Values.patchOnly) (not $isConfigured) }}2381{{ end -}}
{{- end -}}

{{- define "chronik.pullSecrets" -}}
{{- $secrets := .Values.imagePullSecrets | default list -}}
{{- range (.Values.global).imagePullSecrets }}{{ $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}{{ end -}}
{{- uniq $secrets | toJson -}}
{{- end -}}
