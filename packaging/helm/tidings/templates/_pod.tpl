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
TIDINGS_CLUSTER__SEEDS: {{ include "tidings.fullname" . }}-headless.{{ .Release.Namespace }}.svc:7946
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

{{- define "tidings.pod" -}}
{{- $env := include "tidings.env" . | fromYaml }}
{{- range $name, $value := .Values.env }}
  {{- if hasKey $env $name }}
    {{- fail (printf "env.%s is set by the chart; see values.yaml for the value that controls it" $name) }}
  {{- end }}
  {{- $_ := set $env $name $value }}
{{- end }}
{{- $delay := semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version | ternary (int .Values.drain.delaySeconds) 0 -}}
metadata:
  labels:
    {{- merge (include "tidings.selectorLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  annotations:
    # Restarts the pods when the file or a secret given in the values changes.
    checksum/config: {{ list .Values.config .Values.secrets | toJson | sha256sum | quote }}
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
  containers:
    - name: tidings
      {{- with .Values.image }}
      {{- $tag := .tag | default $.Chart.AppVersion | toJson | trimAll "\"" }}
      image: "{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ $tag }}{{ end }}"
      imagePullPolicy: {{ .pullPolicy }}
      {{- end }}
      args: [serve]
      env:
        {{- range $name, $value := $env }}
        - name: {{ $name | quote }}
          {{- if kindIs "map" $value }}
          {{- toYaml $value | nindent 10 }}
          {{- else }}
          {{- /* toJson prints a million as 1000000, where quote alone prints 1e+06. */}}
          value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
          {{- end }}
        {{- end }}
      ports:
        - { name: http, containerPort: 8080, protocol: TCP }
        - { name: api, containerPort: 8081, protocol: TCP }
        {{- if (.Values.pubsub).enabled }}
        - { name: pubsub, containerPort: 6380, protocol: TCP }
        {{- end }}
        - { name: cluster, containerPort: 7946, protocol: UDP }
      {{- range $key := list "envFrom" "startupProbe" "readinessProbe" "livenessProbe" "resources" "securityContext" }}
      {{- with get $.Values $key }}
      {{- dict $key . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- if $delay }}
      lifecycle:
        preStop:
          sleep: { seconds: {{ $delay }} }
      {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - { name: data, mountPath: /var/lib/tidings }
        - { name: config, mountPath: /etc/tidings, readOnly: true }
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap: { name: {{ include "tidings.fullname" . }} }
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
