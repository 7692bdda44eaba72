{{- if not .Values.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "tidings.fullname" .) | dig "data" dict }}
{{- $given := dict "cluster-key" .Values.secrets.clusterKey "api-key" .Values.secrets.apiKey "session-secret" .Values.secrets.sessionSecret -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "tidings.metadata" . | nindent 2 }}
  annotations:
    # Outlives `helm uninstall`, as the volumes do.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- range $key, $value := $given }}
  {{ $key }}: {{ coalesce ($value | default "" | b64enc) (get $stored $key) (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
