{{- $name := include "miwnode.fullname" . }}
{{- $replicas := int .Values.replicas }}

{{- $belowThree := and .Values.persistence.enabled (has $replicas (list 1 2)) }}
{{- if and $belowThree (ne (int .Values.confirmReplicas) $replicas) }}
{{- fail (printf "replicas is %d, and scaling persistent replicas below three loses the quorum unless you first follow \"Scaling below three\" in docs/kubernetes.md: do that if the release exists, and set confirmReplicas=%d" $replicas $replicas) }}
{{- end }}

{{- if and $belowThree .Release.IsUpgrade }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $leftOver := eq (dig "metadata" "annotations" "miwnode/confirm-replicas" "" .) (toString $replicas) }}
{{- if and $leftOver (gt (int .spec.replicas) $replicas) }}
{{- fail (printf "the release has %d replicas, and confirmReplicas=%d is left over from an earlier revision: raise replicas, or first follow \"Scaling below three\" in docs/kubernetes.md to its end" (int .spec.replicas) $replicas) }}
{{- end }}
{{- end }}
{{- end }}

{{- if not .Values.persistence.enabled }}
{{- if gt (include "miwnode.preStopSeconds" . | int) 55 }}
{{- fail "without persistence, a force-deleted pod can overlap its successor if lifecycle.preStop sleeps for over 55 s: shorten it" }}
{{- end }}
{{- if eq .Values.updateStrategy.type "OnDelete" }}
{{- fail "a Deployment has no strategy OnDelete: remove updateStrategy, or enable persistence" }}
{{- end }}
{{- end }}

{{- if and .Values.prometheusRule.enabled (not .Values.podMonitor.enabled) }}
{{- fail "prometheusRule has alerts only for the job of the PodMonitor: set podMonitor.enabled=true" }}
{{- end }}

{{- if hasKey (.Values.podLabels | default dict) "app.kubernetes.io/name" }}
{{- fail "podLabels sets app.kubernetes.io/name, which selects the pods: remove it, and use fullnameOverride" }}
{{- end }}

{{- /* Helm would start the new workload while the old one drains, and each could run the same work. */}}
{{- if .Release.IsUpgrade }}
{{- $wanted := printf "%s %s" (include "miwnode.kind" .) $name }}
{{- range $kind := list "StatefulSet" "Deployment" }}
{{- range (lookup "apps/v1" $kind $.Release.Namespace "").items }}
{{- $sameRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $sameChart := regexMatch (printf "^%s-[0-9]+\\." $.Chart.Name) (dig "metadata" "labels" "helm.sh/chart" "" .) }}
{{- $found := printf "%s %s" $kind .metadata.name }}
{{- if and $sameRelease $sameChart (ne $found $wanted) }}
{{- fail (printf "this upgrade would replace %s with %s, a second cluster without its state: restore persistence.enabled and fullnameOverride, or uninstall the release and wait until its pods are gone" $found $wanted) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
