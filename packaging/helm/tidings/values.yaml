# docs/kubernetes.md explains how to install, scale and upgrade.

image:
  # A release's chart names its image here. With a checkout, build packaging/Containerfile and push
  # it to your registry.
  repository: tidings
  # Defaults to the chart's appVersion.
  tag: ""
  # Such as sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""

# Ignored when autoscaling is enabled.
replicaCount: 3

cluster:
  # Minimum number of nodes that you will run. 0 means 3, or the number of replicas (with autoscaling,
  # minReplicas) if that is lower. Changing it restarts the pods. The first start needs that many.
  size: 0

# Empty values are generated at installation and kept on upgrades.
secrets:
  # 32 or more letters and digits, or the output of `tidings cluster key`.
  clusterKey: ""
  # An API key with all scopes, 16 characters or more.
  apiKey: ""
  # Signs session cookies, 16 characters or more.
  sessionSecret: ""
# Name of a Secret to use instead, with the keys cluster-key, api-key and optionally session-secret.
# Required with Argo CD and `helm template`, which cannot read the generated Secret back.
existingSecret: ""

# Contents of tidings.toml. The variables that the chart sets override it: node.data_dir,
# listen.public, listen.private, listen.insecure_private, drain.deadline, auth.api_key, and
# key, label, seeds, size and advertise of [cluster]. Whoever can read the pods can read it, so pass
# secrets through env.
config: ""
# Extra environment variables. Each is a plain value or has a valueFrom:
#   TIDINGS_HTTP__ORIGINS: https://app.example
#   DATABASE_URL: { valueFrom: { secretKeyRef: { name: mongodb, key: uri } } }
env: {}
envFrom: []

# Networks of the ingress controller or gateway, such as [10.244.0.0/16]. Required with ingress or
# httpRoute: otherwise all clients share the connection rate limit of the proxy's address.
trustedProxies: []
# Header in which those proxies pass the client's IP address.
clientIpHeader: X-Forwarded-For
# Set to "::" where pods have IPv6 addresses.
listenAddress: 0.0.0.0

# terminationGracePeriodSeconds is the sum of these two, plus 10.
drain:
  # Delay before SIGTERM, so that proxies drop the pod first. Needs Kubernetes 1.30 or newer.
  delaySeconds: 5
  # The setting drain.deadline.
  deadlineSeconds: 25

persistence:
  # true: a StatefulSet with a volume per pod. false: a Deployment whose pods start empty and copy
  # their state from the others. Cannot be changed after installation.
  enabled: true
  # The size and the class cannot be changed after installation either.
  size: 4Gi
  # Empty means the cluster's default class.
  storageClass: ""

# Makes each pod wait for a backup before it starts. See docs/kubernetes.md, Restoring a backup.
restore: false

# Service for clients.
service:
  type: ClusterIP
  port: 8080
  annotations: {}
  # For NodePort and LoadBalancer. Local preserves the clients' addresses for per-IP limits.
  externalTrafficPolicy: Local
# Service for backends: the HTTP API over plain HTTP, inside the cluster only.
apiService:
  port: 8081
  annotations: {}
# Redis publish and subscribe (listen.pubsub), as a further port of the backends' service.
pubsub:
  enabled: false
  port: 6380

ingress:
  enabled: false
  className: ""
  # Keep the controller's idle timeout above 45 seconds.
  annotations: {}
  hosts: []
  # To share a host with an application: [/socket.io, /events, /auth]. Because of the dot,
  # ingress-nginx then needs the path type ImplementationSpecific.
  paths: [/]
  pathType: Prefix
  # Such as [{ secretName: live-tls, hosts: [live.example.com] }].
  tls: []

# Gateway API, instead of an Ingress.
httpRoute:
  enabled: false
  annotations: {}
  parentRefs: []
  hostnames: []
  paths: [/]

autoscaling:
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  # Percentages of resources.requests; 0 turns a metric off.
  targetCPUUtilizationPercentage: 70
  targetMemoryUtilizationPercentage: 0
  # Extra metrics, in the format of autoscaling/v2.
  metrics: []
  behavior:
    # Each removed pod makes its clients reconnect.
    scaleDown:
      policies: [{ type: Pods, value: 1, periodSeconds: 60 }]

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Time that a new pod must be ready before a rollout continues.
minReadySeconds: 15
startupProbe:
  httpGet: { path: /health/live, port: api }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 150
readinessProbe:
  httpGet: { path: /health/ready, port: api }
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 3
livenessProbe:
  httpGet: { path: /health/live, port: api }
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 3

resources:
  requests: { cpu: 500m, memory: 256Mi }
  # Unset by default. A node budgets half of its memory limit, and sheds load instead of being
  # killed. Without a limit it budgets half of the machine's memory. See docs/operations.md, Memory.
  # limits: { memory: 1Gi }

podSecurityContext:
  runAsNonRoot: true
  # The image's user.
  runAsUser: 8080
  runAsGroup: 8080
  fsGroup: 8080
  # The default policy would make the store readable by the group at every start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Empty means that pods prefer different machines.
affinity: {}
topologySpreadConstraints: []
extraVolumes: []
extraVolumeMounts: []
