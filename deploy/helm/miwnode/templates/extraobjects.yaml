{{- range $i, $entry := .Values.extraObjects }}
{{- if not (kindIs "string" $entry) }}
{{- $entry = toYaml $entry }}
{{- end }}
{{- range regexSplit "(?m)^---" (tpl $entry $) -1 }}
{{- with fromYaml . }}
{{- if .Error }}
{{- fail (printf "extraObjects[%d] is not an object in YAML: %s" $i .Error) }}
{{- end }}
---
{{ merge . (dict "metadata" (include "miwnode.commonMetadata" $ | fromYaml)) | toYaml }}
{{- end }}
{{- end }}
{{- end }}
