"""Installation outside the checkout: from the packaged crates, from a git URL and from the Debian package."""

import json
import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from cluster import documented, without_tls
from hosts import AGENT, REPO, eventually, shell
from stores import require_backup

VERSION = tomllib.loads((REPO / "Cargo.toml").read_text())["workspace"]["package"]["version"]
LIBRARIES = tuple(f"chronik-{name}" for name in ("backup", "core", "node", "os", "providers", "rules", "servers"))
# Not the main target directory, where `cargo install` would replace the binary that other tests are running.
BUILD_DIR = REPO / os.environ.get("CARGO_TARGET_DIR", "target") / "install"
GUIDE = "docs/how-to/install.md"
CONFIG = "/etc/chronik-agent.toml"
UNIT = "/usr/lib/systemd/system/chronik-agent.service"
KEY = "/etc/chronik-agent/key"


def run(*command, cwd=REPO, **env):
    result = subprocess.run(command, cwd=cwd, env=os.environ | env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout.strip()


@pytest.fixture
def crates(tmp_path):
    """Packages the workspace and returns the directory of each unpacked crate."""
    run("cargo", "package", "--workspace", "--locked", "--no-verify", "--allow-dirty", "--target-dir", tmp_path)
    for crate in tmp_path.glob("package/*.crate"):
        run("tar", "-xf", crate, "-C", tmp_path)
    return {name: tmp_path / f"{name}-{VERSION}" for name in ("chronik-agent", *LIBRARIES)}


def test_crates_hold_their_sources_and_licences_and_no_test_suites(crates):
    def packaged(source):
        folder, _, rest = source.removeprefix("src/").partition("/")
        if f"chronik-{folder}" in LIBRARIES:
            return crates[f"chronik-{folder}"] / rest
        return crates["chronik-agent"] / source

    sources = run("git", "ls-files", "src", "providers/src").splitlines()
    assert [source for source in sources if not packaged(source).is_file()] == []
    for crate in crates.values():
        for licence in ("LICENSE-MIT", "LICENSE-APACHE"):
            assert (crate / licence).read_text() == (REPO / licence).read_text()
        assert not {"tests", "benches", "docs", "fuzz", "target"} & {entry.name for entry in crate.iterdir()}


def test_only_one_package_has_binaries():
    """Otherwise `cargo install --git URL` needs a package name."""
    found = set()
    for manifest in run("git", "ls-files", "*Cargo.toml").splitlines():
        metadata = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1", "--manifest-path", manifest))
        found |= {one["name"] for one in metadata["packages"] for target in one["targets"] if "bin" in target["kind"]}
    assert found == {"chronik-agent"}


def test_manifests_use_the_current_image():
    for manifest in (
        "deploy/compose.yaml",
        "deploy/kubernetes/etcd.yaml",
        "deploy/kubernetes/deployment.yaml",
    ):
        tags = re.findall(r"localhost/chronik-agent}?:(?:\S+:-)?([^\s}]+)", (REPO / manifest).read_text())
        assert set(tags) == {VERSION}, manifest


def test_build_for_another_system_stops_with_one_sentence(tmp_path):
    script = tmp_path / "build-script"
    run("rustc", "--edition=2024", "src/program/build/main.rs", "-o", script)

    (line,) = run(script, CARGO_CFG_TARGET_OS="macos").splitlines()

    assert line.startswith("cargo::error=chronik-agent needs Linux")


def test_version_names_the_commit_of_its_own_sources(tmp_path):
    script, checkout = tmp_path / "build-script", tmp_path / "a checkout"
    run("rustc", "--edition=2024", "src/program/build/main.rs", "-o", script)

    def git(*arguments, cwd=checkout):
        return run("git", "-c", "user.name=test", "-c", "user.email=test@example.com", *arguments, cwd=cwd)

    def build(root, profile="release"):
        """Returns the version, and the modification times by which cargo decides to run the script again."""
        package = {"CARGO_MANIFEST_DIR": str(root), "CARGO_PKG_VERSION": "1.2.3"}
        output = run(script, cwd=root, CARGO_CFG_TARGET_OS="linux", PROFILE=profile, **package)
        assert "rerun-if-changed=src/program/build" in output, "cargo would rebuild after a change to any file"
        watched = [Path(path) for path in re.findall("rerun-if-changed=(/.*)", output)]
        assert all(path.exists() for path in watched), "a missing file causes a rebuild every time"
        return re.search("VERSION_WITH_COMMIT=(.*)", output)[1], {path: path.stat().st_mtime_ns for path in watched}

    def check_new_commit(root):
        _, before = build(root)
        git("commit", "--allow-empty", "-m", "change", cwd=root)
        assert any(path.stat().st_mtime_ns != time for path, time in before.items()), "cargo would miss the commit"
        assert build(root)[0] == f"1.2.3 (commit {git('rev-parse', 'HEAD', cwd=root)})"
        assert build(root, "debug") == ("1.2.3", {}), "a commit would recompile a debug build"

    checkout.mkdir()
    assert build(checkout)[0] == "1.2.3"
    git("init")
    assert build(checkout)[0] == "1.2.3"
    check_new_commit(checkout)
    check_new_commit(checkout)
    git("pack-refs", "--all")
    check_new_commit(checkout)
    git("worktree", "add", tmp_path / "worktree")
    check_new_commit(tmp_path / "worktree")
    git("checkout", "--detach")
    check_new_commit(checkout)

    vendored = checkout / "vendored"
    vendored.mkdir()
    assert build(vendored)[0] == "1.2.3"
    for path_in_vcs, expected in (("", f"1.2.3 (commit {'a' * 40})"), ("vendor/chronik-agent", "1.2.3")):
        record = {"git": {"sha1": "a" * 40}, "path_in_vcs": path_in_vcs}
        (vendored / ".cargo_vcs_info.json").write_text(json.dumps(record, indent=2))
        assert build(vendored)[0] == expected
        assert build(vendored, "debug")[0] == expected


def check_cargo_install(new_cluster, root, *source):
    """Installs into `root` from `source`, and follows the trial of etcd with that binary."""
    flags = ["--locked", "--no-default-features", "--features=dns,exec,file,tls", "--target-dir", BUILD_DIR]
    flags += ["--config=profile.dev.debug=0"]
    run("cargo", "install", *source, *flags, "--root", root, cwd=root)
    cluster = new_cluster("etcd")
    for _ in range(3):
        host = cluster.add_host(without_tls(documented("docs/tutorial.md", "### Start each host")))
        host.install_agent(root / "bin/chronik-agent")
    cluster.bootstrap()
    cluster.start_writer().verify()
    commit = run("git", "rev-parse", "HEAD")
    assert host.check("chronik-agent --version") == f"chronik-agent {VERSION} (commit {commit})\n"
    assert host.api("/v1/info")["version"] == VERSION


@pytest.mark.nightly
def test_packaged_crates_form_a_cluster(new_cluster, crates, tmp_path):
    # The unpacked libraries take the place of a registry. `cargo metadata` changes only their entries in the lock file.
    patches = [f"--config=patch.crates-io.{name}.path='{crates[name]}'" for name in LIBRARIES]
    run("cargo", "metadata", "--format-version=1", *patches, cwd=crates["chronik-agent"])
    check_cargo_install(new_cluster, tmp_path, "--debug", "--path", crates["chronik-agent"], *patches)


@pytest.mark.nightly
def test_git_url_forms_a_cluster(new_cluster, tmp_path):
    # Not `--debug`: only a release build names the commit of a checkout.
    check_cargo_install(new_cluster, tmp_path, "--git", REPO.as_uri())


# The hosts do not run systemd. This records what the maintainer scripts ask of it, and the test starts and stops the services.
SYSTEMCTL = """#!/bin/sh
case "$*" in
    *is-active*) exec chronik-agent health >/dev/null 2>&1 ;;
    *is-enabled*) exit 1 ;;
    *daemon-reload* | show*) ;;
    *) echo "$*" >>/run/systemctl.log ;;
esac
"""


def add_debian_host(cluster):
    """Adds a host on which dpkg writes only to private overlays."""
    host = cluster.add_host(documented("docs/tutorial.md", "### Start each host"))
    for name, lower, mount_point in (("usr", "/usr", "/usr"), ("dpkg", cluster.dir / "dpkg", "/var/lib/dpkg")):
        upper, work = host.dir / f"{name}-upper", host.dir / f"{name}-work"
        host.check(f"mkdir -p {upper} {work} {mount_point}")
        host.check(f"mount -t overlay overlay -o lowerdir={lower},upperdir={upper},workdir={work} {mount_point}")
    host.check("mount -t tmpfs tmpfs /var/cache && mkdir -p /run/systemd/system")
    # Container images use the first two to omit manual pages and to keep services from starting.
    host.check("rm -rf /etc/dpkg/dpkg.cfg.d/* /usr/sbin/policy-rc.d /etc/chronik-agent ~/../bin/chronik-agent")
    host.write("/usr/bin/systemctl", SYSTEMCTL, 0o755)
    return host


def dpkg(host, arguments):
    """Runs dpkg, and returns its output and the requests that systemd received."""
    host.write("/run/systemctl.log", "")
    output = host.check(f"dpkg --no-triggers {arguments} 2>&1")
    return output, re.findall(r"(\S+) chronik-agent.service", host.check("cat /run/systemctl.log"))


def configure(host):
    """Edits the shipped configuration, and runs the agent with the command and the user of the installed unit."""
    config = host.path(CONFIG).read_text()
    config = re.sub("(?m)^retry-join = .*", 'retry-join = ["host-1,host-2,host-3"]', config)
    config = f'bootstrap-expect = 3\nserver = "etcd"\nencrypt-key-file = "{KEY}"\n{config}'
    host.write(CONFIG, config)
    host.check(documented(GUIDE, "Then start the agent").splitlines()[0])
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", host.path(UNIT).read_text()))
    user, command = unit["User"], unit["ExecStart"].replace("%S", "/var/lib")
    host.commands["agent"] = f"setpriv --reuid {user} --regid {user} --init-groups {command}"


@pytest.mark.skipif(not shutil.which("dpkg"), reason="NOT TESTED: this is not a Debian system")
def test_debian_package_forms_a_cluster_and_purge_keeps_data(new_cluster):
    cluster = new_cluster("etcd")
    package = run("deploy/deb", "--binary", AGENT, CARGO_TARGET_DIR=str(cluster.dir), DEBEMAIL="test@example.com")
    shell(f"mkdir {cluster.dir}/dpkg && mount --bind -o ro /var/lib/dpkg {cluster.dir}/dpkg")
    hosts = [add_debian_host(cluster) for _ in range(3)]
    first = hosts[0]
    for host in hosts:
        assert dpkg(host, f"--install {package}")[1] == [], "the example configuration must not be started"
        host.check(documented(GUIDE, "Create the gossip key"))
        host.path(KEY).write_text(first.path(KEY).read_text())
        configure(host)
    assert first.check("command -v chronik-agent") == "/usr/bin/chronik-agent\n"
    first.check("zgrep -q retry /usr/share/man/man1/chronik-agent.1.gz")
    first.check("zgrep -q replace /usr/share/man/man1/chronik-agent-voters.1.gz")
    first.check("source /usr/share/bash-completion/completions/chronik-agent && complete -p chronik-agent")
    enabled = "/etc/systemd/system/multi-user.target.wants/chronik-agent.service"
    first.check(f"test ! -L {enabled} && mkdir -p $(dirname {enabled}) && ln -s {UNIT} {enabled}")

    cluster.bootstrap()
    writer = cluster.start_writer()
    node, config, key = first.api("/v1/self")["id"], first.path(CONFIG).read_text(), first.path(KEY).read_text()

    first.check("chronik-agent config reload && runuser -u nobody -- chronik-agent members")
    assert "needs the token" in first.run("runuser -u nobody -- chronik-agent voters remove host-3 --yes").text

    # An upgrade keeps the edited configuration, and restarts the agent only if the new version accepts it.
    assert dpkg(first, f"--install {package}")[1] == ["try-restart"]
    assert first.path(CONFIG).read_text() == config
    if "the `backup` feature" not in first.run("chronik-agent --check --backup /missing").text:
        first.write(CONFIG, 'backup = "/missing"\n' + config)
        assert dpkg(first, f"--install {package}")[1] == ["try-restart"]
    first.write(CONFIG, "no-such-key = 1\n" + config)
    output, requests = dpkg(first, f"--install {package}")
    assert requests == [] and "no-such-key" in output and "keeps running" in output

    # The server runs on through a purge. It is then stopped, so that its files can be compared across a second one.
    first.check("cp /usr/share/doc/chronik-agent/examples/chronik.service /etc/systemd/system/")
    output, requests = dpkg(first, "--purge chronik-agent")
    assert requests == ["stop"] and "warning: chronik.service" in output
    assert config in first.check("cat /etc/chronik-agent/purged.toml")
    assert re.fullmatch("[0-9a-f]{64}\n", first.check("cat /etc/chronik-agent/token"))
    first.stop("agent")
    first.check(f"test ! -e /usr/bin/chronik-agent -a ! -e {CONFIG} -a ! -L {enabled}")
    writer.wait_for_progress()
    first.stop("server")
    checksums = "find /var/lib/etcd /var/lib/chronik-agent /etc/chronik-agent -type f -exec sha256sum {} + | sort"
    before = first.check(checksums)
    assert "/var/lib/etcd/member/snap/db" in before and first.path(KEY).read_text() == key
    dpkg(first, f"--install {package}")
    dpkg(first, "--purge chronik-agent")
    assert first.check(checksums) == before

    # After a new installation, the host returns as the same node.
    dpkg(first, f"--install {package}")
    configure(first)
    first.start()
    cluster.wait_for_voters()
    assert first.api("/v1/self")["id"] == node
    writer.verify()


def test_secrets_are_private_and_checked(new_cluster):
    require_backup()
    host = new_cluster("etcd").add_host()
    host.check("umask 0; chronik-agent secrets create secrets; cp secrets open; chmod 644 open")
    text = host.check("cat secrets")
    assert host.check("stat -c %a secrets") == "600\n"
    for arguments, code, message in (
        ("secrets create secrets", 1, "secrets exists"),
        ("secrets create new --ca-file /etc/hosts", 64, "--ca-file /etc/hosts"),
        ("setup --secrets open", 64, "chmod 600 open"),
        (f"setup --secrets {KEY}", 64, "`chronik-agent secrets create`"),
        ("setup --secrets <(head -n -1 secrets)", 64, "no complete CA"),
        ("setup --secrets secrets --server nats", 64, "cannot install --server nats"),
        ("setup --secrets secrets --role observer", 64, "chooses --role itself"),
        ("setup --secrets secrets --check", 64, "use --dry-run"),
        ("setup --secrets secrets --voters 4", 64, "is even"),
        ("setup --secrets secrets --retry-join host-1 --skip-store --dry-run", 1, "a host that runs systemd"),
    ):
        result = host.run(f"chronik-agent {arguments}")
        assert result.returncode == code and message in result.text, f"{arguments}: {result.text}"
        assert not any(word in result.text for word in (text + host.cluster.key).split() if len(word) > 40)
    assert host.check("test ! -e new && cat secrets") == text


def test_system_token_is_sent_only_to_the_default_address(new_cluster):
    token = "/etc/chronik-agent/token"
    host = new_cluster("etcd").add_host()
    host.write(token, host.cluster.key, 0o600)
    host.commands = {"agent": f"chronik-agent --http 127.0.0.1:7947 --http 127.0.0.1:8000 --http-token-file {token}"}
    host.start()
    eventually(lambda: host.check("chronik-agent config reload"))
    assert "needs the token" in host.run("chronik-agent config reload --http 127.0.0.1:8000").text


def start_standalone_etcd(host):
    host.commands["standalone"] = "etcd --data-dir /var/lib/etcd/default"
    host.start("standalone")
    eventually(lambda: host.check("etcdctl put earlier value"))
    del host.commands["standalone"]


def test_debians_etcd_data_blocks_a_bootstrap_but_not_a_join(new_cluster):
    cluster = new_cluster("etcd")
    founder, _, _ = (cluster.add_host() for _ in range(3))
    start_standalone_etcd(founder)
    for host in cluster.hosts:
        host.start("agent")
    eventually(lambda: {"server_not_started", "local_server"} <= founder.problems().keys())
    # A seed without an agent would have delayed the bootstrap.
    joiner = cluster.add_host()
    start_standalone_etcd(joiner)
    eventually(lambda: "standalone server" in founder.run("chronik-agent status").text)
    for host in (founder, joiner):
        host.kill("standalone")
    founder.start()
    eventually(lambda: "/var/lib/etcd/default holds the data" in founder.run("chronik-agent status").text)
    assert not founder.check("find /var/lib/etcd/member -type f")
    founder.check("mv /var/lib/etcd/default /var/lib/etcd-standalone")
    cluster.bootstrap()
    assert "ignores the data in /var/lib/etcd/default" in joiner.log("server")
    assert "api_unrestricted" not in founder.problems()
