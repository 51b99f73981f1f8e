{{- $server := include "chronik.server" . | fromYaml }}
{{- $secrets := list }}
{{- if not .Values.gossip.existingSecret }}
  {{- $secrets = append $secrets (dict "suffix" "-gossip" "key" "key" "new" (randBytes 32)) }}
{{- end }}
{{- if and $server.generateSecret (not $server.existingSecret) }}
  {{- $secrets = append $secrets (dict "suffix" "-admin" "key" "secret" "new" (randAlphaNum 40)) }}
{{- end }}
{{- range $secrets }}
{{- $current := lookup "v1" "Secret" $.Release.Namespace (print $.Release.Name .suffix) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "chronik.metadata" (list $ .suffix) | nindent 2 }}
  annotations:
    # Like the volumes, it outlives the release.
    helm.sh/resource-policy: keep
data:
  {{ .key }}: {{ dig "data" .key (b64enc .new) $current | quote }}
{{- end }}
