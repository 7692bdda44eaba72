{{- if .Values.httpRoute.enabled -}}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  {{- include "tidings.metadata" . | nindent 2 }}
  {{- with .Values.httpRoute.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs:
    {{- .Values.httpRoute.parentRefs | default nil | required "httpRoute.parentRefs must name a gateway" | toYaml | nindent 4 }}
  {{- with .Values.httpRoute.hostnames }}
  hostnames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
    - matches:
        {{- range .Values.httpRoute.paths }}
        - path: { type: PathPrefix, value: {{ quote . }} }
        {{- end }}
      # A long poll lasts up to engine.ping_interval, longer than some gateways' default timeout.
      timeouts: { request: 120s }
      backendRefs:
        - name: {{ include "tidings.fullname" . }}
          port: {{ .Values.service.port }}
{{- end }}
