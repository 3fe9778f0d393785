# Twelve workloads to try groups with: miwnode start --group examples/shards.yaml
# Each runs on one of the nodes started with this file, and prints a line to that node's log.
group: shards
assigner: sticky          # or balanced, primary
rebalance: graceful       # the default, or immediate
workloads:
  - {key: s01, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s02, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s03, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s04, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s05, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s06, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s07, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s08, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s09, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s10, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s11, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
  - {key: s12, run: [sh, -c, 'echo "runs $MIW_KEY with token $MIW_TOKEN at $MIW_ADDR"; exec sleep 100000']}
