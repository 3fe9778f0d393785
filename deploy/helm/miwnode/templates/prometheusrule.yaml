{{- if .Values.prometheusRule.enabled }}
{{- /* Each rule keeps only this release's job, or several releases would all report each problem. */}}
{{- $ownJob := printf "label_replace(vector(1), \"job\", %q, \"\", \"\")" (include "miwnode.job" .) }}
{{- $alerts := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $alerts.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (printf "(%s) and on (job) %s" (trim .expr) $ownJob) }}
{{- if .alert }}{{/* An AlertmanagerConfig gets only the alerts of its namespace, and aggregation drops that label. */}}
{{- $_ := set .labels "namespace" $.Release.Namespace }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "miwnode.metadata" (list . (pick .Values.prometheusRule "labels")) }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
