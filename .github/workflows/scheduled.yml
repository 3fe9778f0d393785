name: Soak and fuzz

on:
  schedule:
    - cron: "17 3 * * 0" # weekly
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 350 # GitHub ends a job after six hours
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the last release and the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
          cache: false # root has caches of its own
      - run: sudo apt-get update && sudo apt-get install -y --no-install-recommends spin nftables
      # Root creates network namespaces and mounts for the tests.
      - run: sudo env "PATH=$PATH" make soak SEEDS=5000

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
      - run: make fuzz
      - name: Keep the failing input
        if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz/"
