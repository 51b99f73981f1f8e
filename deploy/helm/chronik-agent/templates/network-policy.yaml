{{- $enabled := (include "chronik.installation" . | fromJson).networkPolicy }}
{{- /* Without access to Kubernetes, the cluster may exist and have clients anywhere, so only its other ports are closed. */}}
{{- $mayBeNew := and (kindIs "invalid" $enabled) (not (include "chronik.isConnected" .)) (not .Values.patchOnly) }}
{{- if or $enabled $mayBeNew }}
{{- $server := include "chronik.server" . | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "chronik.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "chronik.selector" . | nindent 14 }}
    {{- if (.Values.snapshots).schedule }}
    - from: [{podSelector: {matchLabels: {app: {{ include "chronik.name" . }}-snapshot}}}]
      ports: [{port: {{ int $server.clientPort.port }}}]
    {{- end }}
    {{- if $mayBeNew }}
    - ports: [{port: {{ int $server.clientPort.port }}}]
    {{- end }}
    {{- /* An empty `from` would admit everyone, so an empty list gets no rule. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: {{ int $server.clientPort.port }}}]
    {{- end }}
    {{- with .Values.networkPolicy.scrapers }}
    - from: {{ toJson . }}
      ports: [{port: 7948}{{ with include "chronik.serverMetricsPort" $ }}, {port: {{ . }}}{{ end }}]
    {{- end }}
{{- end }}
