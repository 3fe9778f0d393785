# The name of all objects, which cannot change after the installation. The default is RELEASE-miwnode,
# or miwnode for a release of that name. A subchart has its alias in place of miwnode. A default that
# Kubernetes would reject is shortened, and gets a hash.
fullnameOverride: ""
# A subchart refuses the name of its parent chart, whose pods usually have that name in the label that
# selects miwnode's. Allow it if they do not, or if the cluster already has state under that name.
allowParentName: false

# For all objects. The labels also go on the pods.
commonLabels: {}
commonAnnotations: {}

global:
  # Replaces the registry in image.repository, or precedes a repository that has none.
  imageRegistry: ""

# An image of miwnode, or of your own program that embeds a node.
image:
  repository: miwnode
  # The default is the chart's appVersion. Quote a tag such as 1.0, 0123456 or 1234e5, which YAML reads as
  # another number.
  tag: ""
  # Takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# These replace the image's ENTRYPOINT and CMD.
command: []
args: []
# Further ports of the container.
ports: []
# - {name: http, containerPort: 8080}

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
# sets, you can replace MIW_API, MIW_AUTO_RECOVER, MIW_BOOTSTRAP_GRANT_DELAY and MIW_QUORUM_WAIT.
env: []
# - {name: MIW_SINGLETON, value: "mailer=/usr/local/bin/mailer --queue main"}
envFrom: []
volumes: []
volumeMounts: []
initContainers: []
extraContainers: []
# Further objects of the release, as maps or strings. They are templates, and get the release's
# namespace and the common labels and annotations unless they set their own.
extraObjects: []
# - apiVersion: v1
#   kind: ServiceAccount
#   metadata: {name: "{{ .Release.Name }}"}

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

# With RollingUpdate, a broken release can reach every persistent pod. With OnDelete, Helm replaces none,
# and you run rollout.sh; see docs/kubernetes.md.
updateStrategy:
  type: RollingUpdate
# A rollout waits until each new pod has stayed ready for this long.
minReadySeconds: 40
# Delays SIGTERM until proxies have stopped sending requests to the pod.
lifecycle:
  preStop: {sleep: {seconds: 5}}
# The default is 155, or 95 without persistence, and follows the settings under "Time to stop" in the
# README. Keep your own at least preStop + --drain-timeout + --kill-timeout + MIW_QUORUM_WAIT + 45 s.
terminationGracePeriodSeconds: null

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
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# OpenShift assigns user and group IDs itself. Where its API group security.openshift.io/v1 exists, omit
# those above that are 65532.
detectOpenShift: true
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
