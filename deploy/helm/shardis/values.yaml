# Build deploy/docker/Dockerfile and push it to your registry.
image:
  repository: shardis
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: [] # such as [{name: registry}]

auth:
  # A Secret with the main password, and optionally those of the users readonly and metrics.
  # By default, the chart generates all three.
  existingSecret: ""
  # Their keys in that Secret.
  passwordKey: password
  readonlyPasswordKey: readonly-password
  metricsPasswordKey: metrics-password

tls:
  # A Secret with tls.crt, tls.key and ca.crt. Setting it switches all ports to TLS.
  existingSecret: ""
  authClients: false

# With 1, replies wait for a replica, and no single failure loses an acknowledged write.
minSyncReplicas: 0

# If this is empty, the server derives it from the memory limit below, and follows that limit.
maxmemory: ""
# How far a replica can fall behind without needing a full sync. It comes out of the memory limit.
replBacklogSize: 64mb
# More lines for shardis.conf.
config: ""
# Use whole CPUs: the limit sets the default numbers of shards and workers.
resources:
  limits: {cpu: "2", memory: 4Gi}

# Kubernetes does not allow changing these after the installation.
persistence:
  size: 20Gi
  sentinelSize: 1Gi
  storageClass: ""

sentinel:
  # More lines for sentinel.conf.
  config: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {cpu: "1", memory: 256Mi}

service:
  type: ClusterIP
  annotations: {}

metrics:
  enabled: true
  # Needs the Prometheus Operator.
  serviceMonitor: false
  serviceMonitorLabels: {}

backup:
  # s3://bucket/prefix, or a directory under /backup. Setting it starts the continuous backup.
  destination: ""
  # A Secret with AWS_ACCESS_KEY_ID and the other AWS_ variables.
  existingSecret: ""
  # A PersistentVolumeClaim to mount at /backup.
  existingClaim: ""
  serviceAccountName: ""
  retention: 7d
  snapshotEvery: 6h
  # Must hold one compressed snapshot.
  spoolSize: 8gb
  resources:
    requests: {cpu: 250m, memory: 256Mi}
    limits: {cpu: "1", memory: 1Gi}

# With OnDelete, a pod gets the changes of an upgrade only when you delete it.
updateStrategy: RollingUpdate
# "required" needs three nodes. With "preferred", one node's failure may take down the group.
antiAffinity: required
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# Must cover the preStop hook (5 seconds), the handover (up to 30) and the final save.
terminationGracePeriodSeconds: 300
clusterDomain: cluster.local
