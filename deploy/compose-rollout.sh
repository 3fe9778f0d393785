#!/usr/bin/env bash
# Replaces the replicas of a Compose project one at a time. See docs/deploy.md.
#
# COMPOSE is the Compose command with its flags, and WAIT the seconds that a replica has to become ready.
set -euo pipefail
: "${COMPOSE:=docker compose}" "${WAIT:=120}"

fail() {
	echo "rollout stopped: $*" >&2
	exit 1
}

# replicas SERVICE lists the containers of the service, except those of `compose run`.
replicas() {
	$COMPOSE ps -a -q "$1" | xargs -r docker inspect -f '{{.Id}} {{index .Config.Labels "com.docker.compose.oneoff"}}' | sed -n 's/ False$//p'
}

# ready SERVICE waits until every container of the service is ready.
ready() {
	local deadline=$((SECONDS + WAIT)) containers reason
	containers=$(replicas "$1")
	[ -n "$containers" ] || fail "$1 has no container; start it with: $COMPOSE up -d --no-recreate"
	until reason=$(xargs -I {} docker exec {} miwnode health --ready <<<"$containers" 2>&1); do
		if ((SECONDS >= deadline)); then
			echo "$reason" >&2
			return 1
		fi
		sleep 1
	done
}

remove() {
	docker stop "$1" >/dev/null
	docker rm --volumes "$1"
}

# ephemeral SERVICE starts each new container before it stops an old one.
ephemeral() {
	ready "$1" || fail "a container of $1 is not ready; repair or remove it first"
	for old in $(replicas "$1"); do
		before=$(replicas "$1")
		if ! $COMPOSE up -d --no-deps --no-recreate --scale "$1=$(($(wc -l <<<"$before") + 1))" "$1" || ! ready "$1"; then
			for new in $(replicas "$1" | grep -vF "$before"); do
				docker logs --tail 20 "$new" >&2 || true
				remove "$new"
			done
			fail "$1 did not become ready with a new container; fix the cause above and try again"
		fi
		remove "$old"
	done
}

# persistent SERVICE... recreates each service in place, while all others are ready.
persistent() {
	for service; do
		for other; do
			[ "$other" = "$service" ] || ready "$other" || fail "$other is not ready; repair it, or name it first"
		done
		if ! $COMPOSE up -d --no-deps "$service" || ! ready "$service"; then
			$COMPOSE logs --tail 20 "$service" >&2 || true
			fail "$service did not become ready; set a working image and try again, naming $service first"
		fi
	done
}

[[ $WAIT =~ ^[1-9][0-9]*$ ]] || fail "WAIT is $WAIT, but must be a number of seconds"
case ${1-}:$# in
ephemeral:2 | persistent:[2-9] | persistent:??) "$@" ;;
*) fail "usage: $0 ephemeral SERVICE, or $0 persistent SERVICE..." ;;
esac
