{{- $labels := merge (include "chronik.labels" . | fromYaml) .Values.monitoring.labels }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels:
      {{- include "chronik.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: agent-metrics
      # The alert rules expect this job. The instance would otherwise be an address that changes at each restart.
      relabelings:
        - {targetLabel: job, replacement: chronik-agent}
        - {targetLabel: instance, sourceLabels: [namespace, pod], separator: /}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/alerts.yaml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
