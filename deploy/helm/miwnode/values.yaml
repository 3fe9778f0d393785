# The name of all objects, which cannot change after the installation. The default is RELEASE-miwnode,
# or miwnode for a release of that name. A subchart has its alias in place of miwnode. A default that
# Kubernetes would reject is shortened, and gets a hash.
fullnameOverride: ""

# An image of miwnode, or of your own program that embeds a node.
image:
  repository: miwnode
  # The default is the chart's appVersion. Quote a tag that looks like a number.
  tag: ""
  # Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# These replace the image's ENTRYPOINT and CMD.
command: []
args: []

replicas: 3
# To run one or two persistent replicas, repeat that number here. If the release has more, first follow
# "Scaling below three" in docs/kubernetes.md, or the quorum is lost.
confirmReplicas: 0

# None of these can change after the installation.
persistence:
  # true runs a StatefulSet with volumes. false runs a Deployment, whose state lasts as long as one
  # of its pods does; see docs/ephemeral.md.
  enabled: true
  size: 2Gi
  # The default is the default storage class.
  storageClass: ""

# The Secret with the cluster's secret. The chart does not create it:
#   miwnode keygen --out secret && kubectl create secret generic miwnode --from-file=secret
existingSecret: miwnode
existingSecretKey: secret

# Variables configure both miwnode start and a program that embeds a node. Of those that the chart
# sets, you can replace MIW_API, MIW_AUTO_RECOVER and MIW_BOOTSTRAP_GRANT_DELAY.
env: []
# - {name: MIW_SINGLETON, value: "mailer=/usr/local/bin/mailer --queue main"}
envFrom: []
volumes: []
volumeMounts: []
initContainers: []

resources:
  requests: {cpu: 100m, memory: 128Mi}

# Use /servingz if the pods have traffic that needs no lease; see docs/deploy.md.
readinessProbe:
  httpGet: {path: /readyz, port: health}
  periodSeconds: 2
# Not /readyz: restarting pods does not bring a quorum back.
livenessProbe:
  httpGet: {path: /healthz, port: health}
  timeoutSeconds: 5
  failureThreshold: 6
startupProbe: {}

# With OnDelete, Helm replaces no persistent pod; see docs/kubernetes.md.
updateStrategy:
  type: RollingUpdate
# A release that crashes within this time reaches only one pod.
minReadySeconds: 40
# Delays SIGTERM until proxies have stopped sending requests to the pod. Without persistence, the chart
# adds a longer sleep to MIW_BOOTSTRAP_GRANT_DELAY and MIW_AUTO_RECOVER. For another kind of hook, you
# must do that; see docs/ephemeral.md.
lifecycle:
  preStop: {sleep: {seconds: 5}}
# Keep this at least preStop + --drain-timeout + --kill-timeout + 45 s.
terminationGracePeriodSeconds: 95

nodeSelector: {}
tolerations: []
priorityClassName: ""
# Without a podAntiAffinity here, the pods prefer different zones.
affinity: {}
# Without constraints here, the pods prefer different hosts.
topologySpreadConstraints: []

podLabels: {}
podAnnotations: {}
serviceAccountName: ""
automountServiceAccountToken: false
podSecurityContext:
  runAsNonRoot: true
  # On OpenShift, which assigns these three IDs itself, set them to null.
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# These two need the Prometheus Operator, and the labels that your Prometheus selects.
podMonitor:
  enabled: false
  labels: {}
  # The alerts need a sample at least once a minute.
  interval: 15s
# The alerts of docs/monitoring.md, for the job that the PodMonitor creates.
prometheusRule:
  enabled: false
  labels: {}
