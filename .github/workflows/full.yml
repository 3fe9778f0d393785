name: Full CI

on:
  schedule:
    - cron: "41 2 * * *" # daily
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the last release and the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
          cache: false # root has caches of its own
      # Root installs the missing packages, and creates network namespaces and mounts for the tests.
      - run: sudo env "PATH=$PATH" .ci/run full
