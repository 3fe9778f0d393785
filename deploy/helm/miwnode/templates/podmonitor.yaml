{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "miwnode.metadata" (list . (pick .Values.podMonitor "labels")) }}
spec:
  selector:
    matchLabels:
      {{- include "miwnode.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: health
      {{- include "miwnode.optional" (list 6 (pick .Values.podMonitor "interval")) }}
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ include "miwnode.job" . | quote }}}
{{- end }}
