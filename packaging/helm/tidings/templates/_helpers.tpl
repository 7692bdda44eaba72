{{- define "tidings.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{/* At most 52 characters: a StatefulSet appends a hash to its name in a label of at most 63. */}}
{{- define "tidings.fullname" -}}
{{- $name := include "tidings.name" . }}
{{- $default := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $default | replace "." "-" | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "tidings.secretName" -}}
{{ .Values.existingSecret | default (include "tidings.fullname" .) }}
{{- end }}

{{- define "tidings.selectorLabels" -}}
app.kubernetes.io/name: {{ include "tidings.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tidings.labels" -}}
{{ include "tidings.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Name, namespace and labels of an object that has the release's own name. */}}
{{- define "tidings.metadata" -}}
name: {{ include "tidings.fullname" . }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "tidings.labels" . | nindent 2 }}
{{- end }}

{{- define "tidings.kind" -}}
{{ .Values.persistence.enabled | ternary "StatefulSet" "Deployment" }}
{{- end }}

{{- define "tidings.minReplicas" -}}
{{ .Values.autoscaling.enabled | ternary .Values.autoscaling.minReplicas .Values.replicaCount }}
{{- end }}

{{/*
The quorum never shrinks below cluster.size. Capping the default at 3 lets a release scale between 3
and any larger number without restarting its pods or losing its quorum.
*/}}
{{- define "tidings.clusterSize" -}}
{{ .Values.cluster.size | default (min 3 (include "tidings.minReplicas" .)) }}
{{- end }}

{{/* Rejects combinations of values that the schema cannot express, and upgrades that lose data. */}}
{{- define "tidings.validate" -}}
{{- $replicas := include "tidings.minReplicas" . | int }}
{{- if gt (include "tidings.clusterSize" . | int) $replicas }}
  {{- fail (printf "cluster.size must not exceed the minimum number of replicas, %d" $replicas) }}
{{- end }}
{{- if and .Values.autoscaling.enabled (gt $replicas (int .Values.autoscaling.maxReplicas)) }}
  {{- fail "autoscaling.minReplicas must not exceed autoscaling.maxReplicas" }}
{{- end }}
{{- if and .Values.existingSecret (values .Values.secrets | compact) }}
  {{- fail "set either existingSecret or secrets, not both" }}
{{- end }}
{{- if and (or .Values.ingress.enabled .Values.httpRoute.enabled) (not .Values.trustedProxies) }}
  {{- fail "set trustedProxies to the network of the ingress controller or gateway, such as {10.244.0.0/16}; otherwise all clients share one address and its rate limit" }}
{{- end }}

{{- $name := include "tidings.fullname" . }}
{{- if lookup "apps/v1" (.Values.persistence.enabled | ternary "Deployment" "StatefulSet") .Release.Namespace $name }}
  {{- fail "persistence.enabled cannot be changed: all pods would be replaced at once and lose their data" }}
{{- end }}
{{- $running := lookup "apps/v1" (include "tidings.kind" .) .Release.Namespace $name }}
{{- $runningSize := dig "metadata" "annotations" "tidings/cluster-size" "0" $running | int }}
{{- if lt $replicas $runningSize }}
  {{- fail (printf "the running pods have cluster.size %d and would lose their quorum: first upgrade with cluster.size=%d, then lower the number of replicas" $runningSize $replicas) }}
{{- end }}
{{- end }}
