apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "miwnode.metadata" (list . nil) }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "miwnode.selector" . | nindent 6 }}
