# Values use the same names as Bitnami's etcd chart. values.schema.json rejects unsupported values.

global:
  # Overrides image.registry.
  imageRegistry: ""
  imagePullSecrets: []
  # Used if persistence.storageClass is empty.
  defaultStorageClass: ""

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}

# Push the release image to your own registry, and set that registry here.
image:
  registry: ""
  repository: quorate
  # Defaults to the chart's appVersion.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# The number of members. Run `etcdctl member add` or `member remove` before changing it.
# See docs/guides/kubernetes.md.
replicaCount: 1
# Pods whose members were removed with `etcdctl member remove`. Lowering replicaCount is refused unless they are listed.
removedMembers: []
# Changing auth.peer.secureTransport, containerPorts.peer or clusterDomain changes the peer URLs, which the cluster stores.
# That is refused unless this is true; run `etcdctl member update` for each member as it restarts.
allowPeerUrlChange: false
# Defaults to "new", and to "existing" from the first upgrade that finds a running cluster.
initialClusterState: ""
initialClusterToken: etcd-cluster-k8s
# Lets a member whose volume is lost or damaged rejoin the cluster by itself. A new cluster then forms only once all
# of its pods have started.
autoRejoin: true

auth:
  rbac:
    # Members create the root user and enable authentication before they serve clients, and reject `auth disable`.
    create: true
    # If empty, a password is generated and stored in a Secret. `helm template` needs this value or existingSecret.
    rootPassword: ""
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # Ignored. To allow unauthenticated clients, set create to false before the first install.
    allowNoneAuthentication: true
    # A job makes Helm wait for authentication. It shares the members' scheduling and security values, but not these.
    job:
      # Set to false if auth.client.caFilename cannot verify the members' certificate for the pods or the Service.
      enabled: true
      podAnnotations: {}
      podLabels: {}
      resources: {}
  token:
    # "simple", or "jwt" with a signing key in a Secret. Only JWT tokens survive a member restart.
    type: simple
    privateKey:
      filename: jwt-token.pem
      existingSecret: ""
    signMethod: RS256
    ttl: 10m
  client:
    # Enables TLS for clients, with self-signed certificates (useAutoTLS) or those in existingSecret.
    secureTransport: false
    useAutoTLS: false
    existingSecret: ""
    # Requires clients to present a certificate signed by the CA in caFilename. Needs TLS with existingSecret.
    enableAuthentication: false
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt
  peer:
    # The peer port bypasses client authentication. A new cluster that authenticates clients therefore uses mutual TLS
    # for peers, with a generated certificate unless you provide one. Set this to true if the network protects the port.
    allowUnauthenticated: false
    # Enables TLS with the certificate in existingSecret, or with a generated one (useAutoTLS).
    secureTransport: false
    useAutoTLS: false
    existingSecret: ""
    enableAuthentication: false
    certFilename: tls.crt
    certKeyFilename: tls.key
    # Members verify each other with this CA, so the certificate must allow both server and client authentication.
    # Empty selects the image's public CAs.
    caFilename: ca.crt

backup:
  # Encrypts automatic backups with a key file from `age-keygen`, in a Secret. Set QUORATE_BACKUP_DIR in extraEnvVars too.
  encryption:
    existingSecret: ""
    filename: key.txt

logLevel: info
autoCompactionMode: ""
autoCompactionRetention: ""

# Additional environment variables, such as ETCD_QUOTA_BACKEND_BYTES: inline, from a ConfigMap or from a Secret.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""
command: []
args: []

# A rolling update is refused if it would stop a ready pod while another is down. OnDelete leaves the order to you.
updateStrategy:
  type: RollingUpdate
# OrderedReady cannot start more than one member: the first is not ready without a quorum.
podManagementPolicy: Parallel
podAnnotations: {}
podLabels: {}
hostAliases: []
schedulerName: ""
runtimeClassName: ""
# "soft" prefers and "hard" requires a different node for each member. Ignored if affinity is set.
podAntiAffinityPreset: soft
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
# On shutdown, a member transfers leadership and writes a checkpoint. This takes at most ten seconds.
terminationGracePeriodSeconds: 30
# Quorate keeps its keys and a cache of values in memory; `quorateutl sizing` gives an estimate.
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
# Like the liveness probe, requests /livez on containerPorts.metrics, which succeeds while a member
# loads its data, rejoins or waits for a quorum. Requests /readyz if there is no readiness probe.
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
  # A NodePort or LoadBalancer Service publishes the peer and metrics ports only if they are set here.
  # The peer port also needs auth.peer.enableAuthentication.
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
  # For backups to S3 on EKS: eks.amazonaws.com/role-arn. See docs/reference/s3.md.
  annotations: {}
  labels: {}
  automountServiceAccountToken: false

networkPolicy:
  enabled: true
  # If false, only pods with the label NAME-client=true may connect as clients.
  allowExternal: true

metrics:
  enabled: false
  # Exposes containerPorts.metrics, and uses it instead of the client port for scraping and readiness.
  # Implied by auth.client.enableAuthentication.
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
    # Defaults to the rules in docs/monitoring/alerts.yaml, limited to this release. They select the labels job,
    # namespace and app_kubernetes_io_instance, as the PodMonitor sets them.
    rules: []

# Additional Kubernetes manifests. They are rendered as templates, so they can use the chart's values.
extraDeploy: []
