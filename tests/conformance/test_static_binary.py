"""A static build resolves hosts and users without the NSS modules of the system that it runs on.

A static agent needs a second build of every dependency, so CI tests a small program with the agent's build script and
the release's flags. `tests/run --nightly release` tests the released binary.
"""

import json
import os
import platform
import re
import shlex
import shutil
import subprocess

import pytest
from hosts import REPO, eventually, shell
from packages import Version

STATIC_AGENT = os.environ.get("CHRONIK_AGENT_STATIC")
DEBIAN_13 = Version("13", "trixie", ("libc6", "libcap2", "libnss-myhostname"))
# The contents of nsswitch.conf by root. The empty root has neither that file nor any library.
ROOTS = {
    "debian-13": "hosts: files myhostname dns\npasswd: compat\n",
    "debian-13-dns-first": "hosts: files dns myhostname\npasswd: files compat\n",
    "empty": None,
}
NAMES = {"in-hosts": "10.0.0.11", "in-dns": "10.0.0.1", "in-dns.example.test": "10.0.0.1"}
PROBE = """
fn main() {
    let name = std::env::args().nth(1).unwrap();
    let lookup = std::thread::spawn(|| std::net::ToSocketAddrs::to_socket_addrs(&(name, 1)));
    println!("{:?} {:?}", lookup.join().unwrap(), std::env::home_dir());
}
"""


class Root:
    """A root directory that holds `binary`, on a host with its own name server."""

    def __init__(self, new_cluster, name, binary):
        if ROOTS[name]:
            if DEBIAN_13.unavailable:
                pytest.skip(f"NOT TESTED: {DEBIAN_13.unavailable}")
            DEBIAN_13.install()
        self.host = new_cluster("etcd", "system").add_host()
        self.host.commands = {
            "dns": "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ "
            "--host-record=in-dns.example.test,10.0.0.1",
            "http": "python3 -m http.server 8080",
        }
        self.host.start()
        eventually(lambda: self.host.check("curl --silent --noproxy '*' http://in-dns.example.test:8080"))
        self.dir = self.host.dir / "root"
        self.dir.mkdir()
        shutil.copy(binary, self.dir / "program")
        if ROOTS[name]:
            shutil.copytree(DEBIAN_13.prefix, self.dir, symlinks=True, dirs_exist_ok=True)
            (self.dir / "lib").symlink_to("usr/lib")
            self.write("etc/nsswitch.conf", ROOTS[name])

    def write(self, path, text):
        (self.dir / path).parent.mkdir(parents=True, exist_ok=True)
        (self.dir / path).write_text(text)

    def add_names(self):
        self.write("etc/hosts", "10.0.0.11 in-hosts\n")
        self.write("etc/resolv.conf", "nameserver 127.0.0.1\nsearch example.test\n")
        self.write("etc/passwd", "root:x:0:0::/from-passwd:/bin/sh\n")

    def run(self, *arguments, env=""):
        """Runs the binary without HOME, and asserts that it looks for no NSS module."""
        trace = self.host.dir / "trace"
        command = f"env -u HOME {env} chroot {self.dir} /program {shlex.join(arguments)}"
        result = self.host.run(f"ulimit -c 0; strace -f -e trace=%file -o {trace} {command}")
        modules = set(re.findall(r"libnss_\w+", trace.read_text()))
        assert not modules, f"looked for {modules}, and exited with {result.returncode}"
        return result


def build_probe(directory, build_script):
    (directory / "src/program").mkdir(parents=True)
    (directory / "src/main.rs").write_text(PROBE)
    (directory / "src/program/build").symlink_to(REPO / "src/program/build")
    (directory / "Cargo.toml").write_text(f'[package]\nname = "probe"\nedition = "2024"\n{build_script}\n[workspace]')
    build = f"cargo build --config {REPO}/deploy/build/static.toml"
    triple = f"{platform.machine()}-unknown-linux-gnu"
    shell(f"{build} --manifest-path {directory}/Cargo.toml --target {triple} --target-dir {directory}")
    return directory / triple / "debug/probe"


@pytest.fixture(scope="module")
def probe(tmp_path_factory):
    build_script = re.search("(?m)^build = .*", (REPO / "Cargo.toml").read_text())[0]
    return build_probe(tmp_path_factory.mktemp("probe"), build_script)


@pytest.mark.xdist_group("probe")
@pytest.mark.parametrize("name", ROOTS)
def test_static_build_resolves_without_modules(new_cluster, probe, name):
    root = Root(new_cluster, name, probe)
    assert re.fullmatch(r"Err\(.*\) None\n", root.run("peer.invalid").stdout)
    root.add_names()
    for host, ip in NAMES.items():
        output = root.run(host).stdout
        assert f"[{ip}:1]" in output and "/from-passwd" in output


@pytest.mark.xdist_group("probe")
def test_binary_that_loads_modules_is_not_packaged(new_cluster, probe, tmp_path):
    def refusal(binary):
        script = 'source deploy/common.sh && require_builtin_lookups "$0"'
        return subprocess.run(["bash", "-c", script, binary], cwd=REPO, capture_output=True, check=False).stderr

    unprotected = build_probe(tmp_path, build_script="")
    assert b"NSS modules" in refusal(unprotected) and refusal(probe) == b""
    root = Root(new_cluster, "debian-13", unprotected)
    with pytest.raises(AssertionError, match="libnss_myhostname"):
        root.run("peer.invalid")


@pytest.mark.nightly
@pytest.mark.skipif(not STATIC_AGENT, reason="NOT TESTED: set CHRONIK_AGENT_STATIC to the binary from deploy/release")
@pytest.mark.parametrize("name", ROOTS)
def test_released_binary_resolves_without_modules(new_cluster, name):
    root = Root(new_cluster, name, STATIC_AGENT)
    assert root.run("discover", "peer.invalid").returncode == 4
    root.add_names()
    for host, ip in NAMES.items():
        assert f"{ip}:7946" in root.run("discover", host).stdout

    # Each HTTP client must reach the server by name. kube finds its configuration through /etc/passwd.
    url = "http://in-dns:8080"
    kubeconfig = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": f"{url}/k8s"}}],
    }
    root.write("from-passwd/.kube/config", json.dumps(kubeconfig))
    certificates = "etc/ssl/certs/ca-certificates.crt"
    root.write(certificates, root.host.path(f"/{certificates}").read_text())
    env = "AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test"
    for provider, keys in (
        ("aws", f"region=us-east-1 tag_key=a tag_value=b endpoint={url}/aws"),
        ("digitalocean", f"tag_name=a api_token=test endpoint={url}/digitalocean"),
        ("http", f"url={url}/http"),
        ("k8s", "namespace=test"),
    ):
        result = root.run("discover", f"provider={provider} {keys}", env=env)
        assert result.returncode == 4 and f" /{provider}" in root.host.services["http"].log.read_text(), result.text
