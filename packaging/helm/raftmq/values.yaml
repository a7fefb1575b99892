# The defaults of the chart. docs/reference/helm.md says how to change values while the nodes run.

# The name of the objects. Without it, the release's name, with "-raftmq" unless it has that word.
fullnameOverride: ""
clusterDomain: cluster.local
# Makes the nodes listen on IPv6 as well as on IPv4. Pods whose first address is IPv6 need this.
ipv6: false

image:
  repository: localhost/raftmq
  # Without a tag, the chart's appVersion. A digest takes precedence.
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

replicas: 3
cluster: DefaultCluster
# Every node serves all broker groups, each on a port of its own. For a broker group that you add later, take
# the first port plus 10, 15, 20 and so on. `retired: true` empties a broker group and deletes it.
groups:
  - name: broker-a
    port: 10911
# Further settings by their keys in raftmq.toml, such as `retention_hours: 168`.
settings: {}

scaling:
  # A Job adds and removes the nodes and the broker groups. With false, you use `raftmq member`, and the pods restart.
  automatic: true
  # For tools that run `helm template`, such as Argo CD: the nodes and the broker groups with which the cluster
  # began, such as {nodes: 3, groups: [broker-a]}. Helm itself remembers them.
  founders: {}

storage:
  size: 50Gi
  # Without a name, the default class.
  className: ""

archive:
  # s3://BUCKET/PREFIX, the https:// address of a bucket with a prefix, or the path of a volume in extraVolumeMounts that all pods share.
  url: ""
  # A Secret whose keys are the variables AWS_..., unless the service account has a role.
  existingSecret: ""

# The chart generates each secret that is not named. Tools that run `helm template`, such as Argo CD, would
# get another one each time, so they must name all that they use.
members:
  # A Secret with the key `secret`, by which the members authenticate each other.
  existingSecret: ""

tls:
  # disabled, permissive or enforcing
  mode: disabled
  # none, optional or require
  clientAuth: none
  # A Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # An issuer of cert-manager that provides ca.crt, such as {name: company, kind: ClusterIssuer}.
  issuerRef: {}
  # Lets cert-manager make an authority for this cluster, if you have no issuer.
  certManager: false
  # Further names and IP addresses for the certificate.
  extraHosts: []

acl:
  # disabled, prepared (users can be created, but nothing is checked) or enforcing
  mode: disabled
  # A Secret with the key `acl.key`.
  existingSecret: ""

service:
  # ClusterIP, LoadBalancer or NodePort. With NodePort, each group's port is also its node port.
  type: ClusterIP
  # The name, IPv4 address or IPv6 address that all clients get in their routes. Without it, the service's name.
  advertisedHost: ""
  namesrvPort: 9876
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # Local keeps the clients' addresses for rules and the audit log.
  externalTrafficPolicy: Local
  # Allows access from outside the cluster without access control.
  allowUnsecured: false

networkPolicy:
  enabled: true
  # The peers that may reach the client ports. Without any, everyone may.
  clientsFrom: []
  # The peers that may reach the HTTP port, such as Prometheus. Without any, only the nodes may.
  adminFrom: []

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: false
  alerts: false
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
  # The labels by which Prometheus and Grafana select these objects.
  labels: {}
  interval: 15s
  # With access control: a Secret whose key `token` is that of a user with the role `view`.
  tokenSecret: ""

updates:
  # RollingUpdate or OnDelete
  strategy: RollingUpdate
  # The longest time for which a stopping node serves its clients.
  drainSeconds: 40
  # The shortest time from a pod's start until the next one stops. It must cover the cache of the DNS.
  settleSeconds: 30
  # While a restart of all pods adds a broker group: the existing one that alone decides whether a pod is ready.
  readyGroup: ""
  # Skips the checks that compare an upgrade with the running nodes.
  force: false

# There are no limits: a throttled leader misses heartbeats, and a limit of memory includes the page cache.
resources:
  requests:
    cpu: 500m
    memory: 1Gi

# Two nodes on one host would lose the majority with it, so false is for trials.
separateHosts: true
nodeAffinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
serviceAccountName: ""
podLabels: {}
podAnnotations: {}

# Leaves runAsUser, runAsGroup and fsGroup out of podSecurityContext, so that OpenShift can choose them.
openShift: false
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10911
  runAsGroup: 10911
  fsGroup: 10911
  # Otherwise each start would visit the files of all queues.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

extraEnv: []
extraVolumes: []
extraVolumeMounts: []
