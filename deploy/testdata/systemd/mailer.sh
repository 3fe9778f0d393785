# The README's singleton as a command. It drains for $DRAIN seconds.
[ -z "$NOTIFY_SOCKET" ] || exit 1
trap 'sleep "${DRAIN:-0}"; echo "drained with token $MIW_TOKEN"; exit' TERM
while :; do
	echo "sending mail with fencing token $MIW_TOKEN"
	sleep 1 &
	wait
done
