# Untested: this workflow passes actionlint, but has never run on GitHub.
# The gate: the stages of plain .ci/run.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# A newer push to the same branch makes a run obsolete.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  stage:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, test, smoke]
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run ${{ matrix.stage }}
      cache: ${{ matrix.stage }}
