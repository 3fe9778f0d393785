#!/usr/bin/env bash
# Replaces the outdated pods of a StatefulSet that has the strategy OnDelete, each only while all others
# have been ready for minReadySeconds. With any other strategy, it waits for Kubernetes to replace them.
# See docs/kubernetes.md.
#
# WAIT is the number of seconds that each pod may take. The caller must be allowed to get the workload,
# to get and list pods, and to create pods/eviction. If the API server's URL has a path, it must be
# in the kubeconfig.
set -euo pipefail
: "${WAIT:=600}"

fail() {
	echo "rollout stopped: $*" >&2
	exit 1
}

[[ ${1-} = */* ]] || fail "usage: $0 statefulset/NAME [flags of kubectl]"
[[ $WAIT =~ ^[1-9][0-9]*$ ]] || fail "WAIT is $WAIT, but must be a number of seconds"
workload=$1
shift

# shellcheck disable=SC2016 # the variables are those of the template
spec=$(kubectl "$@" get "$workload" -o go-template='{{.metadata.namespace}} {{range $k, $v := .spec.selector.matchLabels}}{{$k}}={{$v}},{{end}} {{.spec.updateStrategy.type}}')
read -r namespace selector strategy <<<"$spec"
deadline=$((SECONDS + WAIT))

give_up() {
	kubectl "$@" get pods -l "${selector%,}" >&2
	fail "no progress in $WAIT s; repair the pods that do not stay ready, or roll back, and try again"
}

# The --timeout of rollout status would limit the whole rollout, not each pod.
if [ "$strategy" != OnDelete ]; then
	shown='' furthest=0
	while status=$(kubectl "$@" rollout status "$workload" --watch=false) || exit; do
		[ "$status" = "$shown" ] || echo "$status"
		[[ $status = Waiting* ]] || exit 0
		shown=$status
		updated=$(kubectl "$@" get "$workload" -o jsonpath='{.status.updatedReplicas}')
		# Until Kubernetes has observed the change, the count is that of the previous rollout.
		if [[ $status != *observed* ]] && ((updated > furthest)); then
			furthest=$updated deadline=$((SECONDS + WAIT))
		fi
		((SECONDS < deadline)) || give_up "$@"
		sleep 2
	done
fi

# The API server's URL may have a path, as behind Rancher. Inside a pod there is no configuration.
prefix=$(kubectl "$@" config view --minify -o jsonpath='{.clusters[0].cluster.server}' 2>/dev/null | sed -E 's,^([a-z]+://)?[^/]*,,; s,/+$,,') || true

evicted=
while ((SECONDS < deadline)) && sleep 5; do
	status=$(kubectl "$@" get "$workload" -o jsonpath='{.metadata.generation},{.status.observedGeneration},{.spec.replicas},{.status.availableReplicas},{.status.updatedReplicas},{.status.updateRevision}')
	IFS=, read -r generation observed replicas available updated revision <<<"$status"
	((generation == observed)) || continue
	if ((updated == replicas && available == replicas)); then
		echo "$workload is up to date"
		exit
	fi

	# An outdated pod that is not ready comes first, as after a failed release. Then the highest ordinal.
	outdated=$(kubectl "$@" get pods -l "${selector}controller-revision-hash,controller-revision-hash!=$revision" \
		-o jsonpath='{range .items[*]}{.status.conditions[?(@.type=="Ready")].status},{.metadata.name},{.metadata.uid}{"\n"}{end}' |
		sed -E 's/.*-([0-9]+),.*/\1,&/' | sort -t , -k 2,2 -k 1,1nr)
	IFS=, read -r _ ready pod uid <<<"$outdated"
	[[ -n $pod && $uid != "$evicted" ]] || continue
	((updated + $(wc -l <<<"$outdated") == replicas)) || continue # the status lags behind the pods
	needed=$replicas
	[ "$ready" = True ] || needed=$((replicas - 1))
	((available >= needed)) || continue

	# With --raw, only some versions of kubectl add the path themselves.
	url=/api/v1/namespaces/$namespace/pods/$pod
	if [[ -n $prefix && $(kubectl "$@" get --raw "$prefix$url" 2>/dev/null) = *"$uid"* ]]; then
		url=$prefix$url
	fi

	# Unlike a deletion, an eviction obeys the PodDisruptionBudget, so a host may be drained meanwhile.
	# The UID protects any other pod of that name.
	if printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}, "deleteOptions": {"preconditions": {"uid": "%s"}}}' "$pod" "$uid" |
		kubectl "$@" create --raw "$url/eviction" -f - >/dev/null; then
		echo "replacing $pod"
		evicted=$uid deadline=$((SECONDS + WAIT))
	fi
done
give_up "$@"
