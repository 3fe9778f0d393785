{{- /* The plain manifests in deploy/kubernetes explain these settings. */ -}}
{{- $v := .Values }}
{{- $selector := include "miwnode.selector" . | fromYaml }}
{{- $peers := dict "labelSelector" (dict "matchLabels" $selector) }}
{{- if not $v.persistence.enabled }}
{{- $_ := set $peers "matchLabelKeys" (list "pod-template-hash") }}
{{- end }}
{{- $hosts := merge (dict "maxSkew" 1 "topologyKey" "kubernetes.io/hostname" "whenUnsatisfiable" "ScheduleAnyway") $peers }}
{{- $zones := dict "weight" 100 "podAffinityTerm" (merge (dict "topologyKey" "topology.kubernetes.io/zone") $peers) }}
{{- $affinity := $v.affinity | default dict | deepCopy }}
{{- if not (hasKey $affinity "podAntiAffinity") }}
{{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $zones)) }}
{{- end }}
{{- $podSecurity := $v.podSecurityContext | default dict | deepCopy }}
{{- if and $v.detectOpenShift (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (get $podSecurity . | int) 65532 }}
{{- $_ := unset $podSecurity . }}
{{- end }}
{{- end }}
{{- end }}
{{- $podAnnotations := $v.podAnnotations | default dict | deepCopy }}
{{- if $v.extraContainers }}
{{- $_ := merge $podAnnotations (dict "kubectl.kubernetes.io/default-container" "miwnode") }}
{{- end }}
{{- /* checks.yaml reads these at the next upgrade. */}}
{{- $annotations := dict "miwnode/chart-path" (dir .Template.BasePath) }}
{{- with $v.confirmReplicas }}
{{- $_ := set $annotations "miwnode/confirm-replicas" (int . | toString) }}
{{- end -}}
apiVersion: apps/v1
kind: {{ include "miwnode.kind" . }}
{{ include "miwnode.metadata" (list . (dict "annotations" $annotations)) }}
spec:
  replicas: {{ int $v.replicas }}
  minReadySeconds: {{ kindIs "invalid" $v.minReadySeconds | ternary 40 (int $v.minReadySeconds) }}
  {{- if $v.persistence.enabled }}
  serviceName: {{ include "miwnode.fullname" . | quote }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $v.updateStrategy.type }}
    {{- if eq $v.updateStrategy.type "RollingUpdate" }}
    rollingUpdate: {partition: 0}
    {{- end }}
  {{- else }}
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  {{- end }}
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      {{- /* No chart version, so that a new chart alone replaces no pod. */}}
      labels:
        {{- merge (dict "app.kubernetes.io/instance" .Release.Name) $selector ($v.podLabels | default dict) ($v.commonLabels | default dict) | toYaml | nindent 8 }}
      {{- include "miwnode.optional" (list 6 (dict "annotations" $podAnnotations)) }}
    spec:
      terminationGracePeriodSeconds: {{ (include "miwnode.stop" . | fromYaml).grace | int }}
      automountServiceAccountToken: {{ $v.automountServiceAccountToken | default false }}
      {{- include "miwnode.optional" (list 6 (pick $v "serviceAccountName" "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "initContainers")) }}
      {{- include "miwnode.optional" (list 6 (dict "securityContext" $podSecurity)) }}
      topologySpreadConstraints:
        {{- $v.topologySpreadConstraints | default (list $hosts) | toYaml | nindent 8 }}
      affinity:
        {{- toYaml $affinity | nindent 8 }}
      containers:
        - name: miwnode
          image: {{ include "miwnode.image" . | quote }}
          imagePullPolicy: {{ $v.image.pullPolicy }}
          env:
            {{- include "miwnode.mergedEnv" . | nindent 12 }}
          ports:
            - {name: cluster, containerPort: 7400, protocol: TCP}
            - {name: gossip, containerPort: 7400, protocol: UDP}
            - {name: health, containerPort: 7481, protocol: TCP}
            {{- with $v.ports }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- include "miwnode.optional" (list 10 (pick $v "command" "args" "envFrom" "resources" "securityContext")) }}
          {{- include "miwnode.optional" (list 10 (include "miwnode.handlers" . | fromYaml)) }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/miwnode, readOnly: true}
            {{- with $v.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with $v.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if not $v.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        - name: secret
          secret: {secretName: {{ quote $v.existingSecret }}, defaultMode: 0440}
        {{- with $v.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if $v.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        volumeMode: Filesystem
        {{- include "miwnode.optional" (list 8 (dict "storageClassName" $v.persistence.storageClass)) }}
        resources:
          requests: {storage: {{ $v.persistence.size }}}
      status: {phase: Pending}
  {{- end }}
