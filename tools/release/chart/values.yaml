# Names are those of Bitnami's chart for etcd; values.schema.json refuses the ones that this chart does not have.

global:
  # Used instead of image.registry.
  imageRegistry: ""
  imagePullSecrets: []
  # Used if persistence.storageClass is empty.
  defaultStorageClass: ""

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

# Load the image of a release into your registry, and name that here.
image:
  registry: ""
  repository: quorate
  # The chart's version of Quorate, if empty.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# The number of members. Run `etcdctl member add` or `member remove` before changing it: see docs/install.md.
replicaCount: 1
# Pods whose members were removed with `etcdctl member remove`. Lowering replicaCount is refused unless they are listed.
removedMembers: []
# Changing auth.peer.secureTransport, containerPorts.peer or clusterDomain changes the peer URLs, which the cluster stores.
# That is refused unless this is true; run `etcdctl member update` for each member as it restarts.
allowPeerUrlChange: false
# "new" when the chart is installed and "existing" when it is upgraded, if empty.
initialClusterState: ""
initialClusterToken: etcd-cluster-k8s

auth:
  rbac:
    # A job creates the root user and enables authentication after each install and upgrade, unless it is already enabled.
    create: true
    # Made and kept in a secret if empty.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # Without effect: no client needs a user if create is false.
    allowNoneAuthentication: true
    # The job shares the members' scheduling and security values, but not these.
    job:
      podAnnotations: {}
      podLabels: {}
      resources: {}
  token:
    # "simple", or "jwt" with a key in a secret. Only the latter outlives the restart of a member.
    type: simple
    privateKey:
      filename: jwt-token.pem
      existingSecret: ""
    signMethod: RS256
    ttl: 10m
  client:
    # TLS for clients: with certificates that members make for themselves, or those of a secret.
    secureTransport: false
    useAutoTLS: false
    existingSecret: ""
    # Clients must have a certificate of the authority in caFilename.
    enableAuthentication: false
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
  peer:
    secureTransport: false
    useAutoTLS: false
    existingSecret: ""
    enableAuthentication: false
    certFilename: tls.crt
    certKeyFilename: tls.key
    # Members verify each other with this CA, so the certificate must allow both server and client authentication.
    # Empty selects the image's public CAs.
    caFilename: ca.crt

logLevel: info
autoCompactionMode: ""
autoCompactionRetention: ""

# More of etcd's variables (ETCD_QUOTA_BACKEND_BYTES, say), from here, a ConfigMap or a Secret.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
command: []
args: []

updateStrategy:
  type: RollingUpdate
# OrderedReady cannot start more than one member: the first is not ready without a quorum.
podManagementPolicy: Parallel
podAnnotations: {}
podLabels: {}
hostAliases: []
schedulerName: ""
runtimeClassName: ""
# "soft" or "hard": members on different nodes. affinity takes its place.
podAntiAffinityPreset: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
# A member hands over and writes a checkpoint before it ends, ten seconds at most.
terminationGracePeriodSeconds: 30
# All keys are held in memory: plan for more than the database has bytes in use.
resources: {}
containerPorts:
  client: 2379
  peer: 2380
  metrics: 9090
podSecurityContext:
  enabled: true
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
containerSecurityContext:
  enabled: true
  runAsUser: 1001
  runAsGroup: 1001
  runAsNonRoot: true
  privileged: false
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
  seccompProfile:
    type: RuntimeDefault
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []

livenessProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 10
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 6
readinessProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 5
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 3
# A member reads its data before it answers.
startupProbe:
  enabled: true
  initialDelaySeconds: 0
  periodSeconds: 5
  timeoutSeconds: 5
  successThreshold: 1
  failureThreshold: 120

customLivenessProbe: {}
customReadinessProbe: {}
customStartupProbe: {}
lifecycleHooks: {}

service:
  enabled: true
  type: ClusterIP
  clusterIP: ""
  ports:
    client: 2379
    peer: 2380
    metrics: 9090
  nodePorts:
    client: ""
    peer: ""
    metrics: ""
  loadBalancerIP: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: Cluster
  annotations: {}
  headless:
    annotations: {}

persistence:
  enabled: true
  storageClass: ""
  annotations: {}
  labels: {}
  accessModes: [ReadWriteOnce]
  size: 8Gi
  selector: {}
persistentVolumeClaimRetentionPolicy:
  enabled: false
  whenScaled: Retain
  whenDeleted: Retain

pdb:
  create: true
  minAvailable: 51%
  maxUnavailable: ""

serviceAccount:
  create: true
  name: ""
  # For backups to S3 on EKS: eks.amazonaws.com/role-arn. See docs/s3.md.
  annotations: {}
  labels: {}
  automountServiceAccountToken: false

networkPolicy:
  enabled: true
  # Clients from anywhere; else only pods with the label NAME-client=true.
  allowExternal: true

metrics:
  enabled: false
  # /metrics and the probes on containerPorts.metrics instead of the clients' port. With auth.client.enableAuthentication they always are.
  useSeparateEndpoint: false
  podMonitor:
    enabled: false
    namespace: ""
    interval: 30s
    scrapeTimeout: 10s
    additionalLabels: {}
    relabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    # The rules of docs/monitoring/alerts.yaml, if empty.
    rules: []

# More objects, which may use the chart's values.
extraDeploy: []
