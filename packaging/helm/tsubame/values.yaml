# docs/kubernetes.md explains how to install, scale and upgrade the cluster.

# The number of primaries. Automatic failover needs at least three. A change moves slots.
shards: 3
# The cluster has shards * (1 + replicasPerShard) pods.
replicasPerShard: 1

# The consistency of a new cluster; see docs/strong-consistency.md. To change that of a running
# cluster, use `tsubame cluster consistency`.
consistency:
  # async or strong. With async, writes wait for replicas unless cluster-wait-for-replicas is no.
  mode: async
  # In the strong mode, the number of in-sync nodes that a shard needs to accept writes.
  copiesMin: 2

# Runs a replication group instead of a cluster: one primary with replicas, for clients without
# cluster support. `shards`, `replicasPerShard` and `consistency.mode` then have no effect.
group:
  # `enabled` and `name` cannot be changed after the installation.
  enabled: false
  # The name that Sentinel clients ask for.
  name: mymaster
  # The number of pods. A change adds or removes members.
  members: 3
  # The consistency of a new group: strong or async.
  consistency: strong
  # The HAProxy pods that pass the connections of the main Service to the primary.
  proxy:
    image: haproxy:3.2-alpine
    replicas: 2
    # The limit of each pod. A connection needs two file descriptors and up to 35 KiB.
    maxConnections: 8000
    resources:
      requests: { cpu: 250m, memory: 128Mi }
      limits: { memory: 512Mi }

# Runs one server without replicas instead of a cluster. `shards` and `replicasPerShard` then have
# no effect. This cannot be changed after the installation.
standalone: false

# The Service that clients connect to.
service:
  # ClusterIP, NodePort or LoadBalancer. A cluster supports only ClusterIP.
  type: ClusterIP
  annotations: {}

image:
  repository: tsubame
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The data limit of each node, in mb or gb.
maxmemory: 1gb
# Replication, snapshots and fragmentation use memory beyond maxmemory. The memory request and limit
# of a pod are maxmemory, plus this percentage of it, plus 128 MiB.
memoryOverheadPercent: 50
# Requests and limits other than memory. A node has one worker for each CPU of its limit, or else of
# its request, rounded up. `config.threads` overrides that number.
resources:
  requests: { cpu: "1" }
  limits: {}

# Directives of tsubame.conf. A change restarts the pods one at a time. Secrets are refused here.
config:
  appendonly: "yes"
  cluster-node-timeout: 5000

# The volume of each pod. These values cannot be changed after the installation.
persistence:
  size: 10Gi
  # Empty selects the default storage class.
  storageClass: ""

# Moves idle values from memory to a second volume of each pod; see docs/tiered-storage.md. The
# seccomp profile RuntimeDefault usually forbids io_uring, so the server reads with a thread pool.
# These values cannot be changed after the installation.
tieredStorage:
  enabled: false
  # The size of the volume, in Mi, Gi or Ti. The server uses 90% of it, and leaves the rest to the
  # file system. `persistence.size` must hold the RDB and AOF files of all data.
  size: 20Gi
  # Choose a class of SSDs. Empty selects the default storage class.
  storageClass: ""

auth:
  # The password of the default user. If empty, the chart generates one and keeps it. To change it,
  # follow docs/kubernetes.md.
  password: ""
  # A Secret with the keys `password` and `bus-secret`, instead of the one that the chart creates.
  existingSecret: ""
  # A key of that Secret with a former bus secret that the nodes still accept, during a rotation.
  previousBusSecretKey: ""
  # A key of that Secret with the `sentinel-password` of a replication group.
  sentinelPasswordKey: ""

acl:
  # Users and their rules, as in ACL SETUSER. Example: `shop: "on #SHA256 ~shop:* +@read +@write"`
  users: {}
  # A Secret with further users in the key `users.acl`, in the format of an ACL file.
  existingSecret: ""

# Encrypts client connections, replication, the cluster bus and the admin port. This cannot be
# switched on or off in a running cluster.
tls:
  enabled: false
  # A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`. If empty, the chart generates a
  # certificate that is valid for ten years, and keeps it.
  existingSecret: ""
  requireClientCertificate: false

backup:
  # The server's backup-url, such as s3://bucket/prefix. Empty disables continuous backups.
  url: ""
  # The server's backup-retention. null keeps the server's default.
  retentionSeconds: null
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  existingSecret: ""

# Only the nodes can reach the cluster bus. The lists contain NetworkPolicy peers.
networkPolicy:
  enabled: true
  # The peers that can reach the client port and the Sentinel port.
  # The default is every pod in the namespace.
  clients:
    - podSelector: {}
  # The peers that can reach the admin port, such as Prometheus.
  monitors: []

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# Both resources need the Prometheus Operator. The alerts use the labels that the ServiceMonitor adds.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

# The Jobs that run `tsubame cluster resize`.
resize:
  # Scales in even if the remaining nodes would exceed maxmemory. They then evict keys or refuse
  # writes.
  allowEviction: false
  # The time limit for each step except the transfer of keys.
  timeoutSeconds: 300

# How long a restarted pod must be ready before the next one is restarted.
minReadySeconds: 10
clusterDomain: cluster.local
serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
# Requires an even spread of the pods over zones. A cluster needs Kubernetes 1.35 for this.
spreadByZone: false
# If empty, the pods prefer different hosts.
topologySpreadConstraints: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  seccompProfile: { type: RuntimeDefault }
# Additions to the server's pod, for example a shared volume for a file:// backup.
extraVolumes: []
extraVolumeMounts: []
# Environment variables of the server. Each has a `name`, and a `value` or `valueFrom`.
extraEnv: []
