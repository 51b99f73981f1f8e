# shellcheck shell=bash
# Sourced by deploy/release, deploy/deb, deploy/image and deploy/publish: their options, and the binary that they package.

readonly OPTIONS="  --binary FILE     package this binary instead of compiling one; it may be a dynamically linked debug build
  --target TRIPLE   x86_64-unknown-linux-gnu or aarch64-unknown-linux-gnu (default: that of this machine, or of FILE)
  FLAG…             passed to cargo build, for example --no-default-features --features dns,tls"

PATH=$PATH:/usr/sbin:/sbin
umask 022

die() {
    echo "deploy/${0##*/}: $1" >&2
    exit "${2:-1}"
}

# require COMMAND:PACKAGE…: exits unless all commands are installed.
require() {
    local need missing=()
    for need in "$@"; do
        command -v "${need%%:*}" >/dev/null || missing+=("${need##*:}")
    done
    ((${#missing[@]} == 0)) || die "install these Debian packages, or their equivalents: ${missing[*]}"
}

# Sets `test`, `prebuilt`, `triple`, `cargo_flags`, `target_dir` and `work`, and changes to the root of the repository.
read_options() {
    test='' prebuilt='' triple='' cargo_flags=()
    while (($#)); do
        case $1 in
            -h | --help)
                sed -n '2,/^[^#]/s/^# \?//p' "$0"
                echo "$OPTIONS"
                exit
                ;;
            --test) test=yes ;;
            --binary=* | --target=*) set -- "$1" "${1%%=*}" "${1#*=}" "${@:2}" ;;
            --binary)
                [[ -f ${2:-} ]] || die "--binary ${2:-}: no such file" 64
                prebuilt=$(realpath "$2")
                shift
                ;;
            --target)
                triple=${2:-}
                [[ -n $triple ]] || die "--target needs a value, such as aarch64-unknown-linux-gnu" 64
                shift
                ;;
            *) cargo_flags+=("$1") ;;
        esac
        shift
    done
    cd "$(dirname "$0")/.." || exit
    target_dir=${CARGO_TARGET_DIR:-target}
    SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(last_commit %ct || date +%s)}
    export SOURCE_DATE_EPOCH
    choose_target
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
}

# last_commit FORMAT: describes the checked-out commit. Fails outside a git checkout.
last_commit() {
    git --git-dir=.git log -1 --no-show-signature --format="$1" 2>/dev/null
}

# Sets `triple` and `arch`, and for a foreign architecture the prefix of its `cross_tools` and its `emulator`.
choose_target() {
    require readelf:binutils
    if [[ -n $prebuilt ]]; then
        local actual
        case $(LC_ALL=C readelf --file-header "$prebuilt" 2>/dev/null) in
            *X86-64*) actual=x86_64-unknown-linux-gnu ;;
            *AArch64*) actual=aarch64-unknown-linux-gnu ;;
            *) die "--binary $prebuilt: not a Linux program for amd64 or arm64" 64 ;;
        esac
        [[ ${triple:=$actual} == "$actual" ]] || die "--binary $prebuilt: built for $actual, not for $triple" 64
    fi
    case ${triple:=$(rustc -vV | sed -n 's/^host: //p')} in
        x86_64-unknown-linux-*) arch=amd64 ;;
        aarch64-unknown-linux-*) arch=arm64 ;;
        *) die "--target $triple: not supported; use x86_64-unknown-linux-gnu or aarch64-unknown-linux-gnu" 64 ;;
    esac
    local cpu=${triple%%-*}
    cross_tools='' emulator=''
    if [[ $cpu != "$(uname -m)" ]]; then
        # The binary has to run here, because it prints its own version, manual pages and completions.
        cross_tools=$cpu-linux-gnu- emulator=qemu-$cpu
        require "${cross_tools}gcc:gcc-${cpu/_/-}-linux-gnu" "$emulator:qemu-user"
        [[ -z $test ]] || die "--test: cannot run $arch containers on this machine; test on an $arch machine" 64
    fi
}

is_static() {
    [[ $(LC_ALL=C readelf --program-headers "$1") != *INTERP* ]]
}

# require_builtin_lookups FILE: exits if FILE contains glibc's loader of NSS modules, but not src/program/build/builtin_lookups.c.
require_builtin_lookups() {
    if grep -qF 'libnss_%s.so' "$1" && ! grep -qF 'cannot disable NSS modules' "$1"; then
        die "$1 would load the host's NSS modules, and crash on other distributions; build it with deploy/release" 64
    fi
}

compile() {
    if [[ -n $cross_tools ]]; then
        local linker=CARGO_TARGET_${triple//-/_}_LINKER
        linker=${linker^^}
        export "$linker=${!linker:-${cross_tools}gcc}"
    fi
    # These variables would replace the flags in static.toml.
    env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS \
        cargo build --profile dist --locked --config deploy/build/static.toml --target "$triple" --bin chronik-agent "${cargo_flags[@]}"
    prebuilt=$target_dir/$triple/dist/chronik-agent
    is_static "$prebuilt" || die "$prebuilt is not statically linked; remove the rustflags from Cargo's configuration"
}

# Sets `binary` to a stripped copy of the program, compiling it unless --binary was given. Also sets `version`.
prepare_binary() {
    [[ -n $prebuilt ]] || compile
    require_builtin_lookups "$prebuilt"
    binary=$work/chronik-agent
    "${cross_tools}strip" --remove-section=.comment -o "$binary" "$prebuilt"
    chmod 755 "$binary"
    [[ -z $emulator ]] || is_static "$binary" || die "--binary $prebuilt: a binary for another architecture must be static" 64
    local name
    read -r name version _ < <(agent --version) || true
    [[ $name == chronik-agent ]] || die "$prebuilt is not chronik-agent, or does not run on this machine" 64
}

# Only tests package a dynamically linked binary, and it is large.
gzip_level() {
    if is_static "$binary"; then echo 9; else echo 1; fi
}

agent() {
    ${emulator:+"$emulator"} "$binary" "$@"
}

# install_files DIR PREFIX: fills DIR with the files that the tarball and the Debian package install under PREFIX.
install_files() {
    local dir=$1 prefix=$2 command
    local man=$dir/share/man/man1 doc=$dir/share/doc/chronik-agent
    mkdir -p "$dir"/{bin,lib/systemd/system} "$man" "$doc/examples" \
        "$dir"/share/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
    cp "$binary" "$dir/bin/"

    agent man >"$man/chronik-agent.1"
    sed -n '/^\.SH SUBCOMMANDS/,/^\.SH /{s/\\-/-/g; s/^chronik-agent-\(.*\)(1)$/\1/p}' "$man/chronik-agent.1" >"$work/commands"
    [[ -s $work/commands ]] || die "the manual page of $prebuilt lists no commands"
    while read -r command; do
        agent man "$command" >"$man/chronik-agent-$command.1"
    done <"$work/commands"
    gzip -9n "$man"/*.1
    agent completions bash >"$dir/share/bash-completion/completions/chronik-agent"
    agent completions zsh >"$dir/share/zsh/site-functions/_chronik-agent"
    agent completions fish >"$dir/share/fish/vendor_completions.d/chronik-agent.fish"

    sed "s|/usr/local/bin/|$prefix/bin/|" deploy/systemd/chronik-agent.service >"$dir/lib/systemd/system/chronik-agent.service"
    sed "s|/usr/local/bin/|$prefix/bin/|" deploy/systemd/etcd.service >"$doc/examples/etcd.service"
    sed "s|/usr/local/bin/chronik-agent|$prefix/bin/chronik-agent|" deploy/systemd/chronik.service >"$doc/examples/chronik.service"
    install -m 644 deploy/chronik-agent.toml deploy/systemd/token.conf deploy/prometheus/alerts.yaml "$doc/examples/"
    # Messages name pages of the manual, and those link to the others.
    (cd docs && find . -name '*.md' -exec install -D -m 644 {} "$doc/{}" ';')
    ln -s how-to/{install,runbook,network}.md "$doc/"
    # The pages link to these configuration files instead of quoting them.
    local example
    for example in examples/{nats,rabbitmq}-tls deploy/proxy; do
        install -D -m 644 -t "$doc/examples/${example##*/}" "$example"/*
        sed -i "s|\.\./$example|examples/${example##*/}|g" "$doc"/{how-to,servers}/*.md
    done
    # They also link to the design notes and the walk-throughs, which keep their paths below the pages.
    local page
    for page in $(find src -name '*.md') deploy/README.md examples/{embedded,galera,minio,mongodb,nomad,python,vault}/README.md; do
        install -D -m 644 "$page" "$doc/$page"
        sed -i 's|\.\./docs/|../|g' "$doc/$page"
        find "$doc" -maxdepth 2 -type f -name '*.md' ! -path "$doc/src/*" -exec sed -i "s|\.\./$page|$page|g" {} +
    done
    gzip -9n <CHANGELOG.md >"$doc/changelog.gz"
    # The upgrade steps are installed among the pages instead of above them, which changes the links between the two.
    sed 's|](docs/|](|g' UPGRADING.md >"$doc/UPGRADING.md"
    find "$doc" -type f -name '*.md' -exec sed -i 's|\.\./UPGRADING\.md|UPGRADING.md|g' {} +
}

workspace_version() {
    sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' Cargo.toml
}

maintainer_email() {
    echo "${DEBEMAIL:-$(last_commit %ae)}" | grep @ || die "set DEBEMAIL to the email address of the package's maintainer" 64
}

# Debian sorts 1.0.0~rc.1 before 1.0.0, as Cargo does 1.0.0-rc.1.
package_version() {
    echo "${version//-/\~}"
}

# Not the package's version: GitHub renames a file with a ~, which would then be missing from SHA256SUMS.
package_file() {
    echo "$target_dir/debian/chronik-agent_${version}_$arch.deb"
}

image_file() {
    echo "$target_dir/image/chronik-agent-$version${emulator:+-$arch}.tar"
}

require_image_tools() {
    require buildah:buildah podman:podman ${test:+runc:runc ip:iproute2 curl:curl jq:jq}
    [[ -f /etc/ssl/certs/ca-certificates.crt ]] || die "the image needs /etc/ssl/certs/ca-certificates.crt; install ca-certificates"
}
