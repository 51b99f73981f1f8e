# Untested: this workflow passes actionlint, but has never run on GitHub.
# The full run, and each part of tests/nightly in a job of its own.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    uses: ./.github/workflows/full.yml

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
          parts=$(tests/nightly --list | jq --raw-input --null-input --compact-output '[inputs | split(":")[0]]')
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
      # The stage `package` installs the tools that the part `release` needs.
      command: ${{ matrix.part == 'release' && '.ci/run package; ' || '' }}tests/nightly ${{ matrix.part }}
      cache: nightly
      timeout-minutes: 360
