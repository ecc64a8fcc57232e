# Values of the chart. docs/deploy/helm.md is its manual. Names are those of Bitnami's etcd chart where they mean the same.
# Labels, annotations, names of Secrets and whole pieces of Kubernetes objects may contain templates.

# Members: 1, 3 or 5. Change it with `helm upgrade`, not with `kubectl scale`. Lower it in an upgrade that changes nothing else.
replicaCount: 3

image:
  # No image is published yet. In the chart that packaging/push.sh pushes, this is the registry that got the image.
  registry: ""
  repository: retcd
  # Empty: the image of the chart's release, by digest. In a checkout, the chart's appVersion.
  tag: ""
  # sha256:..., instead of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

global:
  imageRegistry: ""
  imagePullSecrets: []
  defaultStorageClass: ""
  compatibility:
    openshift:
      # Leaves user and group ids to OpenShift: auto, force or disabled.
      adaptSecurityContext: auto

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}
# Additional objects to install.
extraDeploy: []

auth:
  rbac:
    # Creates the user root and enables authentication. Members never serve without it.
    create: true
    # Empty: a random one, in the Secret with the chart's full name.
    rootPassword: ""
    # An existing Secret with the password, instead of `rootPassword`.
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password
    # - name: app
    #   permissions:
    #     - {type: readwrite, key: app/, prefix: true}
    #     - {type: read, key: a, rangeEnd: c}
    roles: []
    # A user has a `password`, an `existingSecret` (with `existingSecretPasswordKey`, by default "password"), or `noPassword: true`.
    # With none of them it gets a random password, in the Secret FULLNAME-user-NAME.
    # A user that leaves this list is deleted. The role managed-by-helm marks the chart's users.
    # - name: alice
    #   roles: [app]
    users: []

  token:
    # simple or jwt.
    type: simple
    # The rest is for jwt. The chart generates a key for the RS and PS methods; others need an existing Secret.
    signMethod: RS256
    ttl: 10m
    privateKey:
      existingSecret: ""
      filename: jwt-token.pem

  client:
    # TLS for clients. With authentication it has no default: set it to true, or to false to send
    # passwords in plain text. A change cuts off clients until they switch, too.
    # secureTransport: true
    # Clients must present a certificate (mTLS). Its common name is their user, unless they log in.
    enableAuthentication: false
    # Additional host names and IP addresses for the server certificate.
    extraNames: []
    # Common names for which client certificates are issued, each in the Secret FULLNAME-cert-NAME.
    commonNames: []
    # An existing Secret instead of an issued certificate, and the three keys in it.
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ca.crt

  peer:
    # mTLS between members, which always verify each other's certificates. Cannot be changed after the installation.
    secureTransport: true
    # An existing Secret instead of an issued certificate, and the three keys in it.
    existingSecret: ""
    certFilename: cert.pem
    certKeyFilename: key.pem
    caFilename: ca.crt

certManager:
  # cert-manager issues and renews the certificates. Otherwise the chart generates them, valid for ten years.
  enabled: false
  # For example {kind: ClusterIssuer, name: company}. Empty: one new CA for clients, and one for peers.
  issuerRef: {}
  duration: 2160h

backup:
  # Location of the continuous backup: s3://bucket/path, gs://..., az://..., or a directory in `existingClaim`, such as /backup/etcd.
  url: ""
  # A claim that all members can mount (ReadWriteMany). It appears as /backup.
  existingClaim: ""
  # A Secret with the variables for the object store, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # A Secret whose key `key` encrypts the backup. Required with encryption at rest, unless
  # `extraEnvVars` chooses plain text with {name: ETCD_BACKUP_KEY_FILE, value: none}.
  keySecret: ""
  # Retention period, and the interval between full copies of the database.
  maxAge: 168h
  copyInterval: 6h

# Point-in-time restore. Only `helm install` restores. The values have no effect afterwards, and may stay.
restore:
  # The `backup.url` of the old cluster.
  from: ""
  # At most one of these; by default the newest state. `toTime` is like 2026-01-31T12:00:00Z.
  toRevision: ""
  toTime: ""
  beforeDelete: ""
  # Restores as much as possible if the backup does not reach that state.
  acceptDataLoss: false
  # The cluster as `etcdutl backup list` names it, if the backup has several.
  cluster: ""
  # As under `backup`, and by default the same.
  existingClaim: ""
  credentialsSecret: ""
  keySecret: ""
  # An existing account with access to the object store. By default `serviceAccount.name`, if the chart does not create it.
  serviceAccountName: ""

# Like `restore`, from an etcd or retcd snapshot (`etcdctl snapshot save`).
startFromSnapshot:
  enabled: false
  existingClaim: ""
  snapshotFilename: ""

encryption:
  # Encryption at rest: a Secret whose key `key` encrypts the data directories.
  keySecret: ""

# "existing": the pods never bootstrap a cluster. Helm handles this itself; set it after the first start if another tool applies the chart.
initialClusterState: ""
# periodic or revision, and how much history is kept, such as 1h or 1000. Empty: all of it.
autoCompactionMode: ""
autoCompactionRetention: ""
logLevel: info
# Any other setting of docs/reference/configuration.md, such as {name: ETCD_QUOTA_BACKEND_BYTES, value: "8589934592"}.
extraEnvVars: []
extraEnvVarsCM: ""
extraEnvVarsSecret: ""

persistence:
  # false: the data lives as long as one pod does. For tests only.
  enabled: true
  # Empty: the default class. "-": none.
  storageClass: ""
  size: 8Gi
  accessModes: [ReadWriteOnce]
  labels: {}
  annotations: {}
  selector: {}

# Not enabled: the volumes of removed members are deleted after a `helm upgrade`, and all others stay.
persistentVolumeClaimRetentionPolicy:
  enabled: false
  # Delete also deletes ALL data when the StatefulSet is scaled to 0.
  whenScaled: Retain
  whenDeleted: Retain

containerPorts:
  client: 2379
  peer: 2380
  # Metrics and probes, without TLS.
  metrics: 9090

# The Service for clients.
service:
  enabled: true
  type: ClusterIP
  ports:
    client: 2379
  nodePorts:
    client: ""
  clientPortNameOverride: ""
  clusterIP: ""
  externalIPs: []
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  sessionAffinity: ""
  sessionAffinityConfig: {}
  annotations: {}
  headless:
    annotations: {}

networkPolicy:
  # Only members reach the peer port. The policies also allow what members and Jobs need in a namespace that denies all traffic.
  enabled: true
  # false: only pods with the label FULLNAME-client=true, and those selected below, reach the client and metrics ports.
  allowExternal: true
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  extraIngress: []
  # false: members and Jobs reach only members and DNS. A backup in an object store then needs `extraEgress`.
  allowExternalEgress: true
  extraEgress: []

metrics:
  # Annotates the pods for a Prometheus without the operator. The objects below do not depend on it.
  enabled: false
  # Empty: prometheus.io/scrape and prometheus.io/port.
  podAnnotations: {}
  podMonitor:
    enabled: false
    namespace: ""
    additionalLabels: {}
    interval: 30s
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
  serviceMonitor:
    enabled: false
    namespace: ""
    additionalLabels: {}
    interval: 30s
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    # The alerts of docs/operate/monitoring.md.
    defaultRules: true
    rules: []

pdb:
  create: true
  # By default one member at a time may be evicted. Values that could lose quorum are refused.
  minAvailable: ""
  maxUnavailable: ""

updateStrategy:
  type: RollingUpdate
# How long a restarted member is ready before the next one stops.
minReadySeconds: 5
# Lets an upgrade restart members even if that loses quorum, because another one is not ready.
allowUnsafeRestart: false
terminationGracePeriodSeconds: 30

# Half an hour to open a large database, or to wait for the other members.
startupProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 900}
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 8}
# Ready: a voter that has caught up and reaches a quorum.
readinessProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
customStartupProbe: {}
customLivenessProbe: {}
customReadinessProbe: {}

# Empty: requests of 100m CPU and 256Mi, and no limits.
resources: {}

# Members on different nodes: soft (if possible), hard, or "". `affinity` replaces both presets.
podAntiAffinityPreset: soft
nodeAffinityPreset:
  # soft, hard or "": nodes whose label `key` has one of `values`.
  type: ""
  key: ""
  values: []
affinity: {}
# Empty: members are spread over zones if possible. A constraint without `labelSelector` gets that of the members.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
hostAliases: []

# These two satisfy the Pod Security Standard "restricted".
podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

serviceAccount:
  create: true
  name: ""
  labels: {}
  annotations: {}
automountServiceAccountToken: false

podLabels: {}
podAnnotations: {}
# The image has no shell.
lifecycleHooks: {}
initContainers: []
sidecars: []
extraVolumes: []
extraVolumeMounts: []

preUpgradeJob:
  # Removes members before their pods are deleted. Without it the chart refuses to scale down.
  enabled: true

# The pods of all Jobs and of `helm test`. They share image, security contexts, node selection and tolerations with the members.
jobs:
  podLabels: {}
  podAnnotations: {}
  # Empty: requests of 50m CPU and 64Mi. The restore has the `resources` of a member.
  resources: {}

# Not a setting. It is missing if `helm upgrade --reuse-values` has kept an older chart's defaults.
defaultsVersion: 2
