# Untested: this workflow passes actionlint, but has never run on GitHub. The build is in deploy/release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:bookworm
      options: --privileged
      volumes: [/var/lib/containers]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag matches the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update && apt-get install -y binutils buildah gh iproute2 jq lintian podman python3-venv runc
      - run: deploy/release --test
      - name: Draft a release with the tarball, package, image and SBOM
        run: gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." target/dist/*/*
        env:
          GH_TOKEN: ${{ github.token }}
