{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "tidings.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "tidings.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "tidings.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: discovery
  endpoints:
    - port: http-api
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval | quote }}
      relabelings:
        # The job name that packaging/prometheus/tidings.rules.yml expects.
        - { action: replace, targetLabel: job, replacement: tidings }
{{- end }}
