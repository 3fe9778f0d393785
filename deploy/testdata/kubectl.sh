#!/usr/bin/env bash
# Stands in for kubectl and a StatefulSet of 11 pods, whose replacements are available at once.
#
# The file OUTDATED has a line READY,NAME,UID for each outdated pod. SERVER is the configured URL, and
# RAW_PREFIX what the argument of --raw must begin with. If ROLLING is set, the strategy is
# RollingUpdate, and each call of rollout status replaces the first outdated pod if it is ready.
set -euo pipefail
pods=$RAW_PREFIX/api/v1/namespaces/shop/pods

case $* in
"config view "*) [ -n "$SERVER" ] && printf %s "$SERVER" ;;
"get statefulset/"*go-template=*) echo "shop app=a, ${ROLLING:-OnDelete}" ;;
"get statefulset/"*"={.status.updatedReplicas}") echo $((11 - $(wc -l <"$OUTDATED"))) ;;
"rollout status statefulset/"*" --watch=false")
	sed -i.old '1{/^True/d;}' "$OUTDATED"
	if [ -s "$OUTDATED" ]; then echo "Waiting for $(wc -l <"$OUTDATED") pods to be ready..."; else echo complete; fi
	;;
"get statefulset/"*) echo "2,2,11,$((11 - $(grep -vc ^True "$OUTDATED"))),$((11 - $(wc -l <"$OUTDATED"))),new" ;;
"get pods "*) cat "$OUTDATED" ;;
"get --raw $pods/"*) grep ",${3##*/}," "$OUTDATED" ;;
"create --raw $pods/"*"/eviction -f -")
	[[ $(cat) =~ \"uid\":\ \"([^\"]+) ]]
	sed -i.old "/,$(basename "${3%/*}"),${BASH_REMATCH[1]}\$/d" "$OUTDATED"
	;;
*)
	echo "not found: $*" >&2
	exit 1
	;;
esac
