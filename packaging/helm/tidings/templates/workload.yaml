{{- include "tidings.validate" . -}}
apiVersion: apps/v1
kind: {{ include "tidings.kind" . }}
metadata:
  {{- include "tidings.metadata" . | nindent 2 }}
  annotations:
    # Read by tidings.validate at the next upgrade.
    tidings/cluster-size: {{ include "tidings.clusterSize" . | quote }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicaCount }}
  {{- else if lookup "apps/v1" (include "tidings.kind" .) .Release.Namespace "" }}
  {{- /*
  The autoscaler owns this field, so `helm template`, where lookups are empty, leaves it out. Against
  a cluster it repeats the current number: an upgrade that removed the field would reset it to 1.
  */}}
  {{- $running := lookup "apps/v1" (include "tidings.kind" .) .Release.Namespace (include "tidings.fullname" .) }}
  replicas: {{ dig "spec" "replicas" .Values.autoscaling.minReplicas $running }}
  {{- end }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "tidings.selectorLabels" . | nindent 6 }}
  {{- if .Values.persistence.enabled }}
  serviceName: {{ include "tidings.fullname" . }}-headless
  # A new cluster is not ready until it has cluster.size nodes, so pods must not wait for each other.
  podManagementPolicy: Parallel
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
  {{- else }}
  # An old pod stops only after its replacement has copied the state.
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  {{- end }}
  template:
    {{- include "tidings.pod" . | nindent 4 }}
