{{/* The preset, with each key of `server` replacing the preset's. Rejects values that the schema cannot. */}}
{{- define "chronik.server" -}}
{{- $server := .Files.Get (printf "presets/%s.yaml" .Values.preset) | fromYaml -}}
{{- range $key, $value := .Values.server }}{{ $_ := set $server $key $value }}{{ end -}}
{{- $required := list "kind" "container" "command" "clientPort" -}}
{{- if not .Values.patchOnly }}{{ $required = concat $required (list "image" "dataMount") }}{{ end -}}
{{- range $required -}}
  {{- if not (get $server .) }}{{ fail (printf "server.%s is not set: set it, or choose a preset" .) }}{{ end -}}
{{- end -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" .Release.Name) -}}
  {{- fail (printf "the release name %q cannot name a StatefulSet and a Service: use up to 52 letters, digits and hyphens, starting with a letter" .Release.Name) -}}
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
  {{- $replicas = lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 3 -}}
{{- end -}}
{{- $replicas = int $replicas -}}
{{- $expect := int .Values.bootstrapExpect -}}
{{- if and .Release.IsInstall (gt $replicas 0) (lt $replicas $expect) -}}
  {{- fail (printf "replicas=%d cannot bootstrap a cluster: install with replicas=%d, and scale down once the pods are ready" $replicas $expect) -}}
{{- end -}}
{{- $replicas -}}
{{- end -}}

{{/* The name of the Secret for --server-secret-file, or nothing. */}}
{{- define "chronik.serverSecret" -}}
{{- $server := include "chronik.server" . | fromYaml -}}
{{- if $server.existingSecret }}{{ $server.existingSecret }}{{ else if $server.generateSecret }}{{ .Release.Name }}-admin{{ end -}}
{{- end -}}

{{/* A StatefulSet's selector is immutable, so this must never change. */}}
{{- define "chronik.selector" -}}
app: {{ .Release.Name | quote }}
{{- end -}}

{{- define "chronik.labels" -}}
{{ include "chronik.selector" . }}
app.kubernetes.io/name: chronik-agent
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Takes the root context and a suffix for the release's name. */}}
{{- define "chronik.metadata" -}}
name: {{ print (first .).Release.Name (last .) | quote }}
labels:
  {{- include "chronik.labels" (first .) | nindent 2 }}
{{- end -}}
