#!/bin/sh
# A worker for the exec runtime. It prints a line every second until it is asked to finish.
trap 'echo "finishing"; exit 0' TERM

echo "began under token $MIW_TOKEN"
n=0
while :; do
	n=$((n + 1))
	echo "tick $n"
	sleep 1 & wait $!
done
