# The release's name is the name of the service: clients connect to NAME:2379.

# Members: 1, 3, 5 or 7. Before you lower it, run `raftkv member remove` for the last pods.
replicas: 3

# Build it with deploy/docker/Dockerfile. raftkv is in no public registry.
image:
  repository: raftkv
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# Further flags of `raftkv serve`, such as --quota-backend-bytes=8GiB.
extraArgs: []

storage:
  size: 10Gi
  className: ""
  # Labels of the members' claims. Kubernetes refuses to change them after the first install.
  labels: {}

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 4Gi}

# Set it to false on a Kubernetes cluster with fewer machines than members.
oneMemberPerMachine: true
nodeSelector: {}
tolerations: []

# The user and group of the pods. Set both to "" on OpenShift, which assigns its own.
runAsUser: 10001
fsGroup: 10001

# Without both TLS and a login, the chart refuses to install or upgrade, unless this is true.
insecure: false

tls:
  # A Secret with ca.crt, tls.crt and tls.key turns on TLS for clients and members; clients then need a certificate, too.
  # tls.crt must be valid for NAME and *.NAME-peers.NAMESPACE.svc. Choose this at the first install: it changes the members' URLs.
  secretName: ""

auth:
  # A Secret with the key `password` creates the user root with it. The members then never start serving without authentication.
  rootPasswordSecretName: ""

backup:
  # A verified snapshot on a volume of its own, which `helm uninstall` keeps.
  enabled: false
  schedule: "17 * * * *"
  keep: 48
  size: 50Gi
  className: ""

restore:
  # A file on the backups' volume from which a new cluster starts. It needs replicas=1; unset it when that member serves.
  snapshot: ""
  # The claim with that file, if it is not NAME-backups.
  claimName: ""

# The chart refuses an upgrade while a pod is not ready. The error names the revision to set here, so it overrides only that one upgrade.
forceRevision: 0

disruptionBudget:
  enabled: true
  maxUnavailable: 1

serviceMonitor:
  # Needs the Prometheus operator. `labels` are those by which your Prometheus selects ServiceMonitors.
  enabled: false
  interval: 15s
  labels: {}
