# Untested: this workflow passes actionlint, but has never run on GitHub.
# The full run, Chronik's published images, and each part of tests/run --nightly in a job of its own.
# It starts only by hand, because one run takes more than a third of a private repository's free minutes for the month.
name: Nightly suites

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/full.yml

  chronik:
    uses: ./.github/workflows/chronik.yml

  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7.0.0
        with:
          persist-credentials: false
      - id: list
        run: |
          parts=$(tests/run --nightly --list | jq --raw-input --null-input --compact-output '[inputs | split(":")[0]]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/debian.yml
    with:
      # Unlike the stages, the parts do not install these packages. The stage `package` installs those of the part `release`.
      # A container sees only the loop devices that existed at its start, and the parts with power cuts need more.
      command: |
        apt-get update
        apt-get install -y --no-install-recommends etcd-client etcd-server iproute2 jq python3-venv
        for n in {0..127}; do [[ -e /dev/loop$n ]] || mknod "/dev/loop$n" b 7 "$n"; done
        if [[ ${{ matrix.part }} == release ]]; then .ci/run package; fi
        tests/run --nightly ${{ matrix.part }}
      cache: nightly
      timeout-minutes: 360
