name: Prepare the runner
description: Makes room for the AWS SDK's build, which needs 8 GB of memory, about all that a private repository's runner has.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup
        sudo fallocate --length 6G /build.swap
        sudo chmod 600 /build.swap
        sudo mkswap /build.swap
        sudo swapon /build.swap
