# Values for the chart that differ from its defaults.
fullnameOverride: store
image: {repository: "example.com:5000/shop", tag: "1.10", pullPolicy: Always}
imagePullSecrets: [{name: registry}]
command: [shop]
args: [serve, "--port=8080", "yes"]
existingSecret: credentials
existingSecretKey: cluster.key
env:
  - {name: MIW_SERVICE_URL, value: "http://$(POD_IP):8080"}
  - {name: POD_IP, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: status.podIP}}}
  - {name: MIW_API, value: ":7480"}
  - {name: MIW_SINGLETON, value: "mailer=mail --subject '{{ .Release.Name }}: \"#1\"'\nreport=true"}
envFrom: [{configMapRef: {name: settings}}]
volumes: [{name: tmp, emptyDir: {}}]
volumeMounts: [{name: tmp, mountPath: /tmp}]
initContainers: [{name: migrate, image: example.com/migrate, resources: {}}]
resources: {requests: {cpu: "1", memory: 1Gi}, limits: {memory: 1Gi}}
readinessProbe: {httpGet: {path: /servingz, port: health}, periodSeconds: 3}
livenessProbe: {httpGet: {path: /live, port: 8080}, timeoutSeconds: 1, failureThreshold: 2}
startupProbe: {tcpSocket: {port: 8080}}
minReadySeconds: 0
lifecycle: {preStop: {sleep: {seconds: 10}}}
terminationGracePeriodSeconds: 1000000
nodeSelector: {pool: "1"}
tolerations: [{operator: Exists}]
priorityClassName: high
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
topologySpreadConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]
podLabels: {team: billing}
podAnnotations: {note: "two\nlines: true"}
serviceAccountName: shop
automountServiceAccountToken: true
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
securityContext: {readOnlyRootFilesystem: false}
podMonitor: {enabled: true}
prometheusRule: {enabled: true}
