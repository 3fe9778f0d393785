# Builds and checks the release files. It publishes nothing: see "Releasing" in CONTRIBUTING.md.
name: Release files

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  dist:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the last release and the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
          check-latest: true
          cache: false # a release uses nothing that another run has built
      - run: >-
          sudo apt-get update && sudo apt-get install -y --no-install-recommends
          zip python3-pip python3-setuptools python3-wheel python3-venv debootstrap debian-archive-keyring
      # distcheck runs make dist first. Root builds the image in which it installs the Debian package.
      - run: sudo env "PATH=$PATH" make distcheck
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist/
          if-no-files-found: error
