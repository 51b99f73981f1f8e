# Untested: this workflow passes actionlint, but has never run on GitHub.
# The gate: the stages of plain .ci/run.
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
        stage: [lint, test, compat, smoke]
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run ${{ matrix.stage }}
      cache: ${{ matrix.stage }}
