{{/*
The name of all objects, which also selects the pods and names the cluster. It must therefore differ
between releases. The template of helm create would give the releases "shop" and "shop-miwnode" the
same name. The name of a StatefulSet has at most 52 characters, and that of a Service has no dot and
begins with a letter.
*/}}
{{- define "miwnode.fullname" -}}
{{- $name := ternary .Chart.Name (printf "%s-%s" .Release.Name .Chart.Name) (eq .Release.Name .Chart.Name) -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- $name = printf "%s-%s" (regexReplaceAll "^[^a-z]+|[^-a-z0-9]" (lower $name) "" | trunc 43) (sha256sum $name | trunc 8) | trimPrefix "-" -}}
{{- end -}}
{{- .Values.fullnameOverride | default $name -}}
{{- end }}

{{- define "miwnode.kind" -}}
{{ ternary "StatefulSet" "Deployment" .Values.persistence.enabled }}
{{- end }}

{{/*
Most charts put the chart's name into this label. The Service and the budget of the plain manifests
would then also select the pods of every release in their namespace.
*/}}
{{- define "miwnode.selector" -}}
app.kubernetes.io/name: {{ include "miwnode.fullname" . | quote }}
{{- end }}

{{- define "miwnode.labels" -}}
{{ include "miwnode.selector" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{/* The metadata that the chart's objects share with extraObjects. */}}
{{- define "miwnode.commonMetadata" -}}
namespace: {{ quote .Release.Namespace }}
{{- include "miwnode.optional" (list 0 (dict "labels" .Values.commonLabels "annotations" .Values.commonAnnotations)) }}
{{- end }}

{{/* The metadata of an object. The argument is a list of the context and further metadata. */}}
{{- define "miwnode.metadata" -}}
{{- $own := dict "name" (include "miwnode.fullname" (first .)) "labels" (include "miwnode.labels" (first .) | fromYaml) }}
{{- dict "metadata" (merge $own (last . | default dict) (include "miwnode.commonMetadata" (first .) | fromYaml)) | toYaml }}
{{- end }}

{{/* The Prometheus job. MiwnodeClusterDown expects it to begin with "miwnode". */}}
{{- define "miwnode.job" -}}
miwnode/{{ .Release.Namespace }}/{{ include "miwnode.fullname" . }}
{{- end }}

{{/* Prints the entries that are not empty. The argument is a list of the indentation and a dictionary. */}}
{{- define "miwnode.optional" -}}
{{- range $key, $value := last . }}
{{- if $value }}
{{- dict $key $value | toYaml | nindent (first $) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The probes and hooks. Helm merges the user's handler with the default one, but Kubernetes allows
only one.
*/}}
{{- define "miwnode.handlers" -}}
{{- $all := pick .Values "readinessProbe" "livenessProbe" "startupProbe" "lifecycle" | deepCopy }}
{{- range list $all.readinessProbe $all.livenessProbe | compact }}
{{- if pick . "exec" "tcpSocket" "grpc" }}
{{- $_ := unset . "httpGet" }}
{{- end }}
{{- end }}
{{- with ($all.lifecycle).preStop }}
{{- if pick . "exec" "httpGet" }}
{{- $_ := unset . "sleep" }}
{{- end }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{- define "miwnode.image" -}}
{{- $image := .Values.image }}
{{- $repository := $image.repository }}
{{- with (.Values.global).imageRegistry }}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $repository "") }}
{{- end }}
{{- $tag := $image.tag }}
{{- if kindIs "float64" $tag }}{{/* any number in a file of values; it is exact below 2^53 */}}
{{- if or (ne $tag (floor $tag)) (ge $tag 9007199254740992.0) }}
{{- fail (printf "YAML reads image.tag as the number %v, which may not be what you wrote: quote it" $tag) }}
{{- end }}
{{- $tag = int64 $tag }}
{{- end }}
{{- if $image.digest }}
{{- printf "%s@%s" $repository $image.digest }}
{{- else }}
{{- printf "%s:%s" $repository (list $tag | join "" | default .Chart.AppVersion) }}
{{- end }}
{{- end }}
