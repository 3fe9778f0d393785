{{/*
The seconds of a duration setting, rounded up, or nothing if the values do not reveal them. If it is set
more than once, the longest counts. The argument is a list of the context, the flag and its default.
*/}}
{{- define "miwnode.seconds" -}}
{{- $v := (first .).Values }}
{{- $flag := index . 1 }}
{{- $line := concat ($v.command | default list) ($v.args | default list) | join " " }}
{{- $unknown := regexMatch "(^|\\s)--?config([=\\s]|$)" $line }}
{{- $given := list }}
{{- range regexFindAll (printf "(^|\\s)--?%s[=\\s]+\\S+" $flag) $line -1 }}
{{- $given = append $given (regexFind "[^=\\s]*$" . | trimAll "\"'") }}
{{- end }}
{{- range $v.env }}
{{- if eq .name "MIW_CONFIG" }}
{{- $unknown = true }}
{{- else if and (eq .name (print "MIW_" $flag | upper | replace "-" "_")) (or .value .valueFrom) }}
{{- $given = append $given (.value | default "") }}
{{- end }}
{{- end }}
{{- $unknown = and $unknown (not $given) }}{{/* flags and variables override a file */}}
{{- $longest := 0 }}
{{- $start := toDate "2006" "2000" }}
{{- range $given | default (list (last .)) }}
{{- /* Helm 3 has no other parser for durations. It leaves the date as it is after an error. */}}
{{- $seconds := sub (dateModify . $start | dateModify "999999999ns" | unixEpoch) (unixEpoch $start) }}
{{- $unknown = or $unknown (and (le $seconds 0) (not (regexMatch "^0[a-z]*$" .))) }}
{{- $longest = max $longest $seconds }}
{{- end }}
{{- if not $unknown }}{{ $longest }}{{ end }}
{{- end }}

{{/*
The times of a pod's stop in seconds, as YAML: "sleep" is its preStop sleep, "grace" its grace period, and
"work" the time for which its work can go on. That is preStop + drain timeout + kill timeout, and at
least their defaults. If one of them is unknown, only the grace period limits it.
*/}}
{{- define "miwnode.stop" -}}
{{- $hook := ((include "miwnode.handlers" . | fromYaml).lifecycle).preStop | default dict }}
{{- $sleep := ($hook.sleep).seconds | int }}
{{- $drain := include "miwnode.seconds" (list . "drain-timeout" "30s") }}
{{- $kill := include "miwnode.seconds" (list . "kill-timeout" "5s") }}
{{- $work := add (max $sleep 5) ($drain | default 30) ($kill | default 5) | max 40 }}
{{- $grace := .Values.terminationGracePeriodSeconds }}
{{- if kindIs "invalid" $grace }}
{{- $grace = add $work 55 }}
{{- if .Values.persistence.enabled }}
{{- $grace = add $grace (include "miwnode.seconds" (list . "quorum-wait" "60s") | default 60) }}
{{- end }}
{{- end }}
{{- if or (not $drain) (not $kill) $hook.exec $hook.httpGet }}
{{- $work = max $work (int $grace) }}
{{- end }}
{{- dict "sleep" $sleep "grace" (int $grace) "work" $work | toYaml }}
{{- end }}
