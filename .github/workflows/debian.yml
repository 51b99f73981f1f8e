# Untested: this workflow passes actionlint, but has never run on GitHub.
# Runs a command as root on Debian 12, whose servers the tests use. The other workflows call it.
name: Run on Debian

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      cache:
        description: Jobs with the same value share their compiled dependencies
        type: string
        required: true
      timeout-minutes:
        type: number
        default: 240

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    steps:
      - uses: actions/checkout@v7.0.0
        with:
          # The compatibility checks read the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v5.0.5
        with:
          path: |
            ${{ runner.temp }}/cache/chronik-agent/target
            ${{ runner.temp }}/cache/chronik-agent/nextest
            ${{ runner.temp }}/cache/cargo/registry
          key: debian-${{ inputs.cache }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml') }}
      - uses: mamba-org/setup-micromamba@v3.2.1
        with:
          micromamba-version: 2.9.0-0
          micromamba-binary-path: ${{ runner.temp }}/micromamba/micromamba
          init-shell: none
      # The tests start containers and kubelets with resource limits. On cgroup v2, that needs the host's cgroup namespace.
      # They also stack overlay mounts, which Docker's own overlay would not allow, so those directories are volumes.
      - name: Run the command
        env:
          COMMAND: ${{ inputs.command }}
        run: |
          docker run --rm --init --privileged --cgroupns=host \
            --volume /usr --volume /tmp --volume /var/tmp --volume /var/lib/containers \
            --volume "$RUNNER_TEMP/cache:/cache" --volume "$PWD:/source" --workdir /source \
            --volume "$RUNNER_TEMP/micromamba/micromamba:/usr/local/bin/micromamba:ro" \
            --env CI --env COMMAND --env XDG_CACHE_HOME=/cache --env CARGO_HOME=/cache/cargo \
            --env CARGO_TARGET_DIR=/cache/chronik-agent/target \
            rust:1.100.1-bookworm bash -ec 'git config --global safe.directory "*"; eval "$COMMAND"'
      - name: Make the cache readable
        if: always()
        run: sudo chown -R "$USER" "$RUNNER_TEMP/cache"
