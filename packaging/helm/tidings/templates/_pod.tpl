{{/* Variables that the chart sets, by name. */}}
{{- define "tidings.env" -}}
{{- $host := eq .Values.listenAddress "::" | ternary "[::]" .Values.listenAddress -}}
{{- $secret := include "tidings.secretName" . | quote -}}
TIDINGS_CONFIG: /etc/tidings/tidings.toml
# A subdirectory, which the node creates for itself alone. The volume's root belongs to root.
TIDINGS_NODE__DATA_DIR: /var/lib/tidings/data
TIDINGS_LISTEN__PUBLIC: "{{ $host }}:8080"
TIDINGS_LISTEN__PRIVATE: "{{ $host }}:8081"
{{- if (.Values.pubsub).enabled }}
TIDINGS_LISTEN__PUBSUB: "{{ $host }}:6380"
{{- end }}
TIDINGS_LISTEN__INSECURE_PRIVATE: "true"
TIDINGS_DRAIN__DEADLINE: {{ int .Values.drain.deadlineSeconds }}s
# No dots: musl skips the search domains for a name that has as many dots as `ndots`.
TIDINGS_CLUSTER__SEEDS: {{ include "tidings.fullname" . }}-headless:7946
# Unlike a cluster.name, a label can be added to a running cluster.
TIDINGS_CLUSTER__LABEL: {{ .Release.Namespace }}/{{ include "tidings.fullname" . }}
TIDINGS_CLUSTER__SIZE: {{ include "tidings.clusterSize" . | quote }}
TIDINGS_CLUSTER__ADVERTISE:
  valueFrom: { fieldRef: { fieldPath: status.podIP } }
TIDINGS_CLUSTER__KEY:
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: cluster-key } }
TIDINGS_API_KEY:
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: api-key } }
SESSION_SECRET:
  valueFrom: { secretKeyRef: { name: {{ $secret }}, key: session-secret, optional: true } }
{{- if .Values.trustedProxies }}
TIDINGS_HTTP__TRUSTED_PROXIES: {{ join "," .Values.trustedProxies | quote }}
TIDINGS_HTTP__CLIENT_IP_HEADER: {{ .Values.clientIpHeader | quote }}
{{- end }}
{{- end }}

{{/* Fields that the node's container shares with the one that restores a backup. */}}
{{- define "tidings.container" -}}
{{- $env := include "tidings.env" . | fromYaml }}
{{- range $name, $value := .Values.env }}
  {{- if hasKey $env $name }}
    {{- fail (printf "env.%s is set by the chart; see values.yaml for the value that controls it" $name) }}
  {{- end }}
  {{- $_ := set $env $name $value }}
{{- end }}
{{- with .Values.image }}
{{- $tag := .tag | default $.Chart.AppVersion | toJson | trimAll "\"" }}
image: "{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ $tag }}{{ end }}"
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
env:
  {{- range $name, $value := $env }}
  - name: {{ $name | quote }}
    {{- if kindIs "map" $value }}
    {{- toYaml $value | nindent 4 }}
    {{- else }}
    {{- /* toJson prints a million as 1000000, where quote alone prints 1e+06. */}}
    value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
    {{- end }}
  {{- end }}
terminationMessagePolicy: FallbackToLogsOnError
volumeMounts:
  - { name: data, mountPath: /var/lib/tidings }
  - { name: config, mountPath: /etc/tidings, readOnly: true }
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- range $key := list "envFrom" "resources" "securityContext" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "tidings.pod" -}}
{{- $delay := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version | ternary (int .Values.drain.delaySeconds) 0 -}}
metadata:
  labels:
    {{- merge (include "tidings.selectorLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    # Each pod keeps the settings of its own revision, so a mistake cannot reach the older ones.
    tidings/config: {{ .Values.config | default "" | toJson }}
    # Restarts the pods when a secret given in the values changes.
    checksum/secrets: {{ .Values.secrets | toJson | sha256sum | quote }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Variables of services named tidings-… would look like settings.
  enableServiceLinks: false
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: {{ add $delay .Values.drain.deadlineSeconds 10 }}
  {{- with .Values.podSecurityContext }}
  securityContext:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- range $key := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
  {{- with get $.Values $key }}
  {{- dict $key . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- if not .Values.affinity }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "tidings.selectorLabels" . | nindent 16 }}
  {{- end }}
  {{- if .Values.restore }}
  initContainers:
    - name: restore
      args: [restore, --sessions, keep, "-"]
      # The input ends with that of the first `kubectl attach`.
      stdin: true
      stdinOnce: true
      {{- include "tidings.container" . | trim | nindent 6 }}
  {{- end }}
  containers:
    - name: tidings
      args: [serve]
      {{- include "tidings.container" . | trim | nindent 6 }}
      ports:
        - { name: http, containerPort: 8080, protocol: TCP }
        - { name: api, containerPort: 8081, protocol: TCP }
        {{- if (.Values.pubsub).enabled }}
        - { name: pubsub, containerPort: 6380, protocol: TCP }
        {{- end }}
        - { name: cluster, containerPort: 7946, protocol: UDP }
      {{- range $key := list "startupProbe" "readinessProbe" "livenessProbe" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if $delay }}
      lifecycle:
        preStop:
          sleep: { seconds: {{ $delay }} }
      {{- end }}
  volumes:
    - name: config
      downwardAPI:
        items:
          - path: tidings.toml
            fieldRef: { fieldPath: "metadata.annotations['tidings/config']" }
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
