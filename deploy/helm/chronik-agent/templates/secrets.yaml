{{- $name := include "chronik.name" . }}
{{- $server := include "chronik.server" . | fromYaml }}
{{- $secrets := list }}
{{- if not .Values.gossip.existingSecret }}
  {{- if not (include "chronik.isConnected" .) }}
    {{- fail (printf "without access to the cluster, each rendering would have another gossip key: set gossip.existingSecret to a copy of the Secret %s-gossip, or for a new cluster to one with a key from `chronik-agent keygen`. For a preview, use --dry-run=server" $name) }}
  {{- end }}
  {{- $secrets = append $secrets (dict "suffix" "-gossip" "key" "key" "new" (randBytes 32)) }}
{{- end }}
{{- if and $server.generateSecret (not $server.existingSecret) }}
  {{- $user := eq .Values.preset "etcd" | ternary "root:" "" }}
  {{- /* A new password would lock out the clients, and the agents of the running servers. */}}
  {{- if not (include "chronik.isConnected" .) }}
    {{- fail (printf "without access to the cluster, a generated password could overwrite the only copy in the Secret %s-admin: set server.existingSecret to a copy of that Secret, or for a new cluster to one with secret=%sPASSWORD. For a preview, use --dry-run=server" $name $user) }}
  {{- end }}
  {{- $secrets = append $secrets (dict "suffix" "-admin" "key" "secret" "new" (print $user (randAlphaNum 40))) }}
{{- end }}
{{- if and .Values.tls.auto (not .Values.tls.existingCaSecret) }}
  {{- if not (include "chronik.isConnected" .) }}
    {{- fail (printf "without access to the cluster, a generated CA could overwrite the only copy in the Secret %s-ca: set tls.existingCaSecret to a copy of that Secret, or for a new cluster to one with ca.pem from `chronik-agent tls init`. For a preview, use --dry-run=server" $name) }}
  {{- end }}
  {{- $ca := genCA (print $name " CA") 3650 }}
  {{- $secrets = append $secrets (dict "suffix" "-ca" "key" "ca.pem" "new" (print $ca.Cert $ca.Key)) }}
{{- end }}
{{- range $secrets }}
{{- $current := lookup "v1" "Secret" $.Release.Namespace (print $name .suffix) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- /* Like the volumes, it outlives the release. */}}
  {{- include "chronik.metadata" (list $ .suffix (dict "annotations" (dict "helm.sh/resource-policy" "keep" "chronik-agent/installation" (include "chronik.installation" $)))) | nindent 2 }}
data:
  {{ .key }}: {{ dig "data" .key (b64enc .new) $current | quote }}
{{- end }}
