# Untested: this workflow passes actionlint, but has never run on GitHub.
# Everything that a release requires: the stages of `.ci/run all`, the release files, and the Dockerfile's build.
# It publishes nothing, so start it by hand to rehearse a release.
name: Full run

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, extra-lint, test, package, kubernetes, servers]
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run ${{ matrix.stage }}
      cache: ${{ matrix.stage }}

  # This job runs on the runner itself. In a job container, cgroup v2 would refuse the limits of the containers that it tests.
  files:
    name: release files, ${{ matrix.arch }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # A tag's run restores what a rehearsal has saved on the main branch.
      - uses: actions/cache@v5.0.5
        with:
          path: |
            ~/.cargo/registry
            target/dist/build
            target/*-linux-gnu
          key: dist-${{ matrix.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      # runc comes with the runner's Docker. Ubuntu's package of it would remove Docker.
      - name: Install the tools, and the toolchain of rust-toolchain.toml
        run: |
          sudo apt-get update
          sudo apt-get install -y binutils buildah iproute2 jq lintian podman python3-venv
          rustup toolchain install
      - run: sudo env "PATH=$PATH" "HOME=$HOME" deploy/release --test
      - name: Make the cache readable
        run: sudo chown -R "$USER" target ~/.cargo
      - uses: actions/upload-artifact@v7.0.1
        with:
          name: ${{ matrix.arch }}
          path: target/dist/${{ matrix.arch }}
          if-no-files-found: error
          retention-days: 7

  dockerfile:
    name: Dockerfile, ${{ matrix.arch }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7.0.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: docker compose up --build --detach --wait
      - run: docker compose exec -T agent-1 /chronik-agent wait --for members=3 --timeout 1m
      - run: docker build --tag localhost/chronik-agent .
      - run: docker run --rm localhost/chronik-agent --version
