# Untested: this workflow passes actionlint, but has never run on GitHub.
# Tests the agent beside Chronik's published images. This is the only scheduled workflow. Its timeouts limit it to
# 600 minutes a month (two runs of three jobs), of the 2,000 that are free for a private repository.
name: Chronik's images

on:
  schedule:
    - cron: "17 2 1,15 * *"
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The suite fails if it cannot pull the image, or if it skips every test.
  chronik:
    name: Chronik ${{ matrix.version }}
    strategy:
      fail-fast: false
      matrix:
        version: [2.23.11, 2.20.7]
    uses: ./.github/workflows/debian.yml
    with:
      command: |
        apt-get update
        apt-get install -y --no-install-recommends podman python3-venv runc
        cargo test --workspace --locked --test all --no-run
        export CHRONIK_SERVER=ghcr.io/lspecian/chronik-stream:${{ matrix.version }}
        tests/run --conformance -n 3 test_chronik.py test_chronik_messages.py test_chronik_versions.py \
          test_chronik_unattended_restarts.py -k 'not double'
      cache: smoke
      timeout-minutes: 100

  # Two instance refreshes at new addresses, beside a consumer that commits offsets.
  # Without CHRONIK_SERVER, the same test runs on the double.
  chronik-replacement:
    name: Automatic replacement on Chronik's image
    uses: ./.github/workflows/debian.yml
    with:
      command: |
        apt-get update
        apt-get install -y --no-install-recommends buildah iptables netavark podman python3-venv runc
        tests/scripts/venv .ci
        cargo test --workspace --locked --test all --no-run
        export CHRONIK_SERVER=ghcr.io/lspecian/chronik-stream:2.23.11
        tests/run --conformance test_chronik_instance_refresh.py
      cache: smoke
      timeout-minutes: 100
