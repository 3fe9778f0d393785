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
{{- if gt ((include "miwnode.stop" . | fromYaml).sleep | int) 55 }}
{{- fail "without persistence, a force-deleted pod can overlap its successor if lifecycle.preStop sleeps for over 55 s: shorten it" }}
{{- end }}
{{- if eq .Values.updateStrategy.type "OnDelete" }}
{{- fail "a Deployment has no strategy OnDelete: remove updateStrategy, or enable persistence" }}
{{- end }}
{{- end }}

{{- if and .Values.prometheusRule.enabled (not .Values.podMonitor.enabled) }}
{{- fail "prometheusRule has alerts only for the job of the PodMonitor: set podMonitor.enabled=true" }}
{{- end }}

{{- range $value, $labels := pick .Values "podLabels" "commonLabels" }}
{{- if hasKey ($labels | default dict) "app.kubernetes.io/name" }}
{{- fail (printf "%s sets app.kubernetes.io/name, which selects the pods: remove it, and use fullnameOverride" $value) }}
{{- end }}
{{- end }}

{{- /*
$running has the path of the chart for each workload that a copy of this chart has created in the release.
An alias replaces the chart's name everywhere, so only their shape tells them from those of other charts.
Those of 0.6.0 have no path, and count as siblings. Without a cluster, a lookup returns nothing at all.
*/}}
{{- $path := dir .Template.BasePath }}
{{- $wanted := printf "%s %s" (include "miwnode.kind" .) $name }}
{{- $running := dict }}
{{- $connected := false }}
{{- if .Release.IsUpgrade }}
{{- range $kind := list "StatefulSet" "Deployment" }}
{{- $list := lookup "apps/v1" $kind $.Release.Namespace "" }}
{{- $connected = not (empty $list) }}
{{- range $list.items }}
{{- $variables := list }}
{{- range .spec.template.spec.containers }}
{{- if eq .name "miwnode" }}
{{- range .env }}
{{- $variables = append $variables .name }}
{{- end }}
{{- end }}
{{- end }}
{{- $chart := regexReplaceAll "-[0-9]+\\..*" (dig "metadata" "labels" "helm.sh/chart" "" .) "" }}
{{- $sameRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $sameSelector := deepEqual .spec.selector.matchLabels (dict "app.kubernetes.io/name" .metadata.name) }}
{{- if and $sameRelease $chart $sameSelector (has "POD_NAMESPACE" $variables) (has "MIW_DATA_DIR" $variables) }}
{{- $sibling := printf "%s/%s" (dir $path) $chart | clean }}
{{- $_ := set $running (printf "%s %s" $kind .metadata.name) (dig "metadata" "annotations" "miwnode/chart-path" $sibling .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $new := or .Release.IsInstall (and $connected (not (hasKey $running $wanted))) }}

{{- /*
Helm would start the new workload while the old one drains, and each could run the same work. A workload
from another path stays if the release still has a chart there. An empty block renders the template of
that name if there is one, where include would fail without it.
*/}}
{{- range $found, $from := omit $running $wanted }}
{{- $stays := tpl (printf "{{ block %q . }}{{ end }}" (print $from "/templates/workload.yaml")) $ }}
{{- if or (eq $from $path) (and $new (not $stays)) }}
{{- fail (printf "this upgrade would replace %s with %s, a second cluster without its state: restore persistence.enabled and the name, which fullnameOverride can keep under another alias, or uninstall the release and wait until its pods are gone" $found $wanted) }}
{{- end }}
{{- end }}

{{- if and $new (has $name (splitList "/charts/" $path | initial)) (not .Values.allowParentName) }}
{{- fail (printf "the name %s is also that of a parent chart, so the Service and the budget would select its pods: set another fullnameOverride, or set allowParentName=true if the cluster already has state under this name" $name) }}
{{- end }}
