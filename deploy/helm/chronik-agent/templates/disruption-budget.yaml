{{- if not .Values.patchOnly }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "chronik.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
{{- end }}
