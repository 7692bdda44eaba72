{{- /*
Pods of chart 0.2.0 read their settings from a ConfigMap. It stays, unchanged, until an upgrade finds
none of them, so that they can restart if their rollout stalls.
*/}}
{{- $name := include "tidings.fullname" . }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $isMounted := false }}
{{- range (lookup "v1" "Pod" $.Release.Namespace "").items }}
  {{- range .spec.volumes }}
    {{- $isMounted = or $isMounted (eq (dig "configMap" "name" "" .) $name) }}
  {{- end }}
{{- end }}
{{- if and $isMounted (eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidings.metadata" $ | nindent 2 }}
data: {{ toJson .data }}
{{- end }}
{{- end }}
