"""Installs server versions from Debian and conda-forge into a cache directory, without changing the system."""

import fcntl
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "chronik-agent" / "servers"


@dataclass(frozen=True)
class Version:
    """One version of a server. `source` is "system", "conda-forge", a Debian suite, or "$VARIABLE" naming a binary."""

    name: str
    source: str
    packages: tuple = ()
    with_dependencies: bool = False

    @property
    def prefix(self):
        return CACHE / "-".join((self.source, *self.packages)).replace("=", "-")

    @property
    def path(self):
        """The directories to put first on PATH."""
        if self.source.startswith("$"):
            return [Path(os.environ[self.source[1:]]).absolute().parent]
        if self.with_dependencies:
            # Only libraries are used. The dependencies include basic tools that need their suite's C library.
            return []
        return [self.prefix / folder for folder in ("bin", "usr/bin", "usr/sbin")] if self.packages else []

    @property
    def unavailable(self):
        """The reason why this machine cannot get this version, or None."""
        if self.source.startswith("$"):
            exists = Path(os.environ.get(self.source[1:], "")).is_file()
            return None if exists else f"{self.source[1:]} does not name the server's binary"
        if self.source == "conda-forge":
            return None if shutil.which("micromamba") else "micromamba is not installed"
        if self.packages and not Path("/usr/share/keyrings/debian-archive-keyring.gpg").exists():
            return "this is not a Debian system"
        return None

    def install(self):
        marker = self.prefix / ".installed"
        if not self.packages or marker.exists():
            return
        CACHE.mkdir(parents=True, exist_ok=True)
        with open(CACHE / ".lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if marker.exists():
                return
            shutil.rmtree(self.prefix, ignore_errors=True)
            if self.source == "conda-forge":
                run("micromamba", "create", "-qy", "-p", self.prefix, "-c", "conda-forge", *self.packages)
            else:
                self.unpack_debs()
            marker.touch()

    def unpack_debs(self):
        apt = CACHE / f"apt-{self.source}"
        archives = apt / "archives"
        shutil.rmtree(archives, ignore_errors=True)
        for folder in (apt / "lists/partial", archives / "partial", apt / "empty"):
            folder.mkdir(parents=True, exist_ok=True)
        (apt / "status").touch()
        (apt / "sources.list").write_text(f"deb {debian_mirror()} {self.source} main\n")
        settings = {
            "Dir::Etc::SourceList": apt / "sources.list",
            "Dir::Etc::SourceParts": apt / "empty",
            "Dir::State": apt,
            "Dir::State::status": apt / "status",
            "Dir::Cache": apt,
            "APT::Sandbox::User": "root",
            "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
        }
        apt_get = ["apt-get", "-qq", *(f"-o{key}={value}" for key, value in settings.items())]
        run(*apt_get, "update")
        fetch = ["install", "--download-only", "--no-install-recommends"] if self.with_dependencies else ["download"]
        run(*apt_get, *fetch, *self.packages, cwd=archives)
        for deb in archives.glob("*.deb"):
            run("dpkg-deb", "--extract", deb, self.prefix)


def debian_mirror():
    """Returns the Debian mirror that this system is configured to use."""
    targets = run("apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)").split()
    mirrors = [uri for uri in targets if uri.endswith("/debian/")]
    assert mirrors, f"apt has no Debian mirror among its sources: {sorted(set(targets))}"
    return mirrors[0]


def run(*command, cwd=None):
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


SYSTEM = Version("system", "system")
FORKY_ETCD = Version("current", "forky", ("etcd-server", "etcd-client"))
TRIXIE_ETCD = Version("trixie", "trixie", ("etcd-server", "etcd-client"))

# The first version of each kind is the one that `.ci/run all` runs.
VERSIONS = {
    "etcd": [
        Version("current", "$ETCD_SERVER") if os.environ.get("ETCD_SERVER") else FORKY_ETCD,
        TRIXIE_ETCD,
        SYSTEM,
    ],
    "nats": [Version("current", "forky", ("nats-server",)), Version("trixie", "trixie", ("nats-server",)), SYSTEM],
    "rabbitmq": [Version("current", "conda-forge", ("rabbitmq-server=4.2",)), SYSTEM],
    "redis": [
        Version("current", "conda-forge", ("redis-server=8.8",)),
        Version("valkey", "conda-forge", ("valkey-server=9.1",)),
        SYSTEM,
    ],
    "zookeeper": [Version("current", "forky", ("libzookeeper-java",), with_dependencies=True), SYSTEM],
    "api": [Version("current", "system")],
    "chronik": [Version("current", "$CHRONIK_SERVER")],
}

# Servers that run through hooks or the HTTP API. They have their own tests, and are not in the drivers' matrix.
HOOK_VERSIONS = {
    "hooks": [Version("current", "system")],
    "mongodb": [Version("current", "conda-forge", ("mongodb=8.0",))],
    # Debian 11 is the last release with Consul.
    "consul": [Version("current", "bullseye", ("consul",))],
    "dqlite": [Version("current", "bookworm", ("libdqlite0", "libraft2", "libuv1"))],
    "galera": [Version("current", "system")],
    "minio": [Version("current", "conda-forge", ("minio-server=2025.01", "minio-client=2025.08"))],
    "nomad": [Version("current", "conda-forge", ("nomad=1.11",))],
    "vault": [Version("current", "conda-forge", ("vault=2.0",))],
}

# A real S3-compatible server, for `--backup`.
SEAWEEDFS = Version("current", "conda-forge", ("seaweedfs=4.18",))
# A resolver that Debian does not package.
COREDNS = Version("current", "conda-forge", ("coredns",))
# The oldest curl that the manual supports, which is that of RHEL 9.
OLDEST_CURL = Version("oldest", "conda-forge", ("curl=7.76",))
