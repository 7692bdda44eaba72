apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidings.metadata" . | nindent 2 }}
data:
  {{- dict "tidings.toml" (.Values.config | default "") | toYaml | nindent 2 }}
