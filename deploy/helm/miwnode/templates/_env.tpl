{{/*
The chart's variables: those of the plain manifests, and those of deploy/Dockerfile, which the
image may lack.
*/}}
{{- define "miwnode.env" -}}
{{- $name := include "miwnode.fullname" . }}
{{- $replicas := int .Values.replicas }}
- {name: POD_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}}
- {name: POD_IP, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: status.podIP}}}
- {name: MIW_DATA_DIR, value: /data/node}
- {name: MIW_BIND, value: ":7400"}
- {name: MIW_API, value: "off"}
- {name: MIW_HEALTH_ADDR, value: ":7481"}
{{- if eq $name "miwnode" }}{{/* as in the plain manifests, so that this release can take them over */}}
- {name: MIW_CLUSTER_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}}
{{- else }}
- {name: MIW_CLUSTER_NAME, value: $(POD_NAMESPACE).{{ $name }}}
{{- end }}
- {name: MIW_ID, value: $(POD_NAME)}
- {name: MIW_ADVERTISE, value: "[$(POD_IP)]:7400"}
- {name: MIW_JOIN, value: {{ quote $name }}}
- {name: MIW_BOOTSTRAP_EXPECT, value: {{ $replicas | default 3 | min 3 | quote }}}
- {name: MIW_SECRET_FILE, value: {{ print "/etc/miwnode/" .Values.existingSecretKey | quote }}}
{{- if .Values.persistence.enabled }}
- {name: MIW_QUORUM_WAIT, value: 60s}
{{- else }}
{{- $work := (include "miwnode.stop" . | fromYaml).work }}
- {name: MIW_EPHEMERAL, value: "true"}
- {name: MIW_BOOTSTRAP_GRANT_DELAY, value: {{ add $work 5 }}s}
- {name: MIW_AUTO_RECOVER, value: {{ add $work 20 }}s}
{{- end }}
{{- end }}

{{/* Server-side apply rejects a repeated name, so the user's variable replaces the chart's. */}}
{{- define "miwnode.mergedEnv" -}}
{{- $replaceable := list "POD_NAME" "POD_NAMESPACE" "POD_IP" "MIW_API" "MIW_AUTO_RECOVER" "MIW_BOOTSTRAP_GRANT_DELAY" "MIW_QUORUM_WAIT" }}
{{- $given := dict }}
{{- range .Values.env }}
{{- $_ := set $given .name . }}
{{- end }}
{{- if hasKey $given "MIW_EPHEMERAL" }}
{{- fail "env sets MIW_EPHEMERAL: remove it, and use persistence.enabled" }}
{{- end }}
{{- $env := list }}
{{- range include "miwnode.env" . | fromYamlArray }}
{{- if and (hasKey $given .name) (not (has .name $replaceable)) }}
{{- fail (printf "env sets %s, which the chart manages: remove it" .name) }}
{{- end }}
{{- $env = append $env (get $given .name | default .) }}
{{- $_ := unset $given .name }}
{{- end }}
{{- range .Values.env }}
{{- if hasKey $given .name }}
{{- $env = append $env (get $given .name) }}
{{- $_ := unset $given .name }}
{{- end }}
{{- end }}
{{- toYaml $env }}
{{- end }}
