# Values that use the optional parts of the chart, for scripts/check/chart and scripts/check/kubernetes.
image:
  pullSecrets: [{name: registry}]
replicas: 5
groups:
  - {name: broker-a, port: 30911}
  - {name: broker-b, port: 30921}
  - {name: broker-c, port: 30926}
  - {name: broker-d, port: 30931, retired: true}
scaling:
  founders: {nodes: 3, groups: [broker-a, broker-b]}
settings: {retention_hours: 168, auto_create_topics: false, log_format: json, vip: true}
storage: {size: 1Ti, className: fast}
archive: {url: s3://messages/main, existingSecret: bucket}
members: {existingSecret: members}
tls:
  mode: enforcing
  clientAuth: require
  issuerRef: {name: company, kind: ClusterIssuer}
  extraHosts: [192.0.2.1]
acl: {mode: enforcing, existingSecret: users}
service:
  type: LoadBalancer
  advertisedHost: mq.example.com
  namesrvPort: 30876
  annotations: {example.com/internal: "true"}
  loadBalancerClass: example.com/balancer
  loadBalancerSourceRanges: [192.0.2.0/24]
networkPolicy:
  clientsFrom: [{ipBlock: {cidr: 192.0.2.0/24}}]
  adminFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
monitoring: {podMonitor: true, alerts: true, dashboard: true, labels: {release: main}, tokenSecret: metrics}
updates: {strategy: OnDelete}
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
nodeSelector: {pool: brokers}
tolerations: [{key: brokers, operator: Exists}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: DoNotSchedule
    labelSelector: {matchLabels: {team: messaging}}
priorityClassName: high
serviceAccountName: backups
podLabels: {team: messaging}
podAnnotations: {example.com/owner: messaging}
extraEnv: [{name: AWS_REGION, value: eu-central-1}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /tmp}]
