apiVersion: v1
kind: Service
metadata:
  {{- include "tidings.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "tidings.selectorLabels" . | nindent 4 }}
  ports:
    - { name: http, port: {{ .Values.service.port }}, targetPort: http, protocol: TCP }
---
# Separate from the clients' service, so that a load balancer never exposes the API.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidings.fullname" . }}-api
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tidings.labels" . | nindent 4 }}
  {{- with .Values.apiService.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  selector:
    {{- include "tidings.selectorLabels" . | nindent 4 }}
  ports:
    - { name: http-api, port: {{ .Values.apiService.port }}, targetPort: api, protocol: TCP }
    {{- if (.Values.pubsub).enabled }}
    - { name: tcp-pubsub, port: {{ .Values.pubsub.port }}, targetPort: pubsub, protocol: TCP }
    {{- end }}
---
# The seed name. Nodes become ready by finding each other, so it must list those that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidings.fullname" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "tidings.labels" . | nindent 4 }}
    app.kubernetes.io/component: discovery
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "tidings.selectorLabels" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7946, targetPort: cluster, protocol: UDP }
    - { name: http-api, port: 8081, targetPort: api, protocol: TCP }
