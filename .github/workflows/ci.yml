# Untested: this workflow passes actionlint, but has never run on GitHub. The checks are in .ci/run.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  stage:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, test, compat, package, kubernetes, servers]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install Debian's servers, and create namespaces and overlay mounts, which cannot be on the container's own overlay.
    container:
      image: rust:bookworm
      options: --privileged
      volumes: [/cache, /var/lib/containers]
    env:
      XDG_CACHE_HOME: /cache
    steps:
      - uses: actions/checkout@v4
        with:
          # The compatibility checks read the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run ${{ matrix.stage }}
