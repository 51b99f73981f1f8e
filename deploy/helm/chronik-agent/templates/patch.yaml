{{- if .Values.patchOnly }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "chronik.metadata" (list . "-agent") | nindent 2 }}
data:
  patch: |
    spec:
      minReadySeconds: {{ int .Values.minReadySeconds }}
      template:
        {{- include "chronik.sidecar" . | nindent 8 }}
{{- end }}
