"""Assembles images from packaged binaries, with the names and paths of the real images, so that no registry is needed."""

import hashlib
import io
import json
import os
import platform
import re
import shutil
import tarfile
import tempfile
from pathlib import Path

from commands import REPO, attempt, run
from packages import VERSIONS

SERVERS = [VERSIONS["etcd"][0], VERSIONS["nats"][0]]
PAUSE = "localhost/pause:test"
# For each running node, the command prefix that enters it.
NODES: dict[str, list[str]] = {"node-0": []}
IMPORT = ["ctr", "--namespace=k8s.io", "images", "import"]


def archives() -> Path:
    return Path(os.environ["NODE_STATE"], "node")


def import_all() -> None:
    """Gives this node the images that were loaded before it started."""
    for path in archives().glob("*.tar"):
        run(*IMPORT, path)


def server_binary(name: str) -> Path:
    return next(folder / name for server in SERVERS for folder in server.path if (folder / name).exists())


def image_in(file: str, name: str) -> str:
    """Returns the full name of the image `name` in a file of the repository."""
    return re.search(rf"image: (\S+/{name}:\S+)", (REPO / file).read_text())[1]


def chronik_version_in_guide() -> str:
    return re.search(r"--set preset=chronik-(\S+)", (REPO / "docs/how-to/chronik.md").read_text())[1]


def load(name: str, programs: dict[str, Path], **config: object) -> None:
    """Gives every node an image of `programs`, by their paths in it, and of the libraries that they need."""
    layer = io.BytesIO()
    with tempfile.TemporaryDirectory() as folder:
        with tarfile.open(fileobj=layer, mode="w", dereference=True) as files:
            for target, source in programs.items():
                run("strip", "-o", f"{folder}/program", source)
                files.add(f"{folder}/program", target)
            # Unlike a release, the agent under test is linked dynamically, and it runs in every image.
            linked = [*programs.values(), os.environ["CHRONIK_AGENT"]]
            libraries = {path for one in linked for path in re.findall(r"/\S+", attempt("ldd", one).stdout)}
            for library in sorted(libraries):
                files.add(library)
        description = {
            "os": "linux",
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer.getvalue()).hexdigest()]},
        }
        members = {
            "layer": layer.getvalue(),
            "description": json.dumps(description).encode(),
            "manifest.json": json.dumps([{"RepoTags": [name], "Config": "description", "Layers": ["layer"]}]).encode(),
        }
        path = archives() / f"{name.replace('/', '-')}.tar"
        with tarfile.open(path, "w") as archive:
            for member, content in members.items():
                header = tarfile.TarInfo(member)
                header.size = len(content)
                archive.addfile(header, io.BytesIO(content))
    for enter in NODES.values():
        run(*enter, *IMPORT, path)


def load_pause() -> None:
    load(PAUSE, {"/pause": Path(shutil.which("catatonit"))}, Entrypoint=["/pause", "-P"])


def load_agent(name: str, binary: Path) -> None:
    """As the Dockerfile's last stage."""
    state = "CHRONIK_AGENT_STATE_DIR=/var/lib/chronik-agent"
    load(name, {"/chronik-agent": binary}, Entrypoint=["/chronik-agent"], User="65532:65532", Env=[state])


def load_etcd(name: str) -> None:
    load_server(name, [server_binary(program) for program in ("etcd", "etcdctl", "etcdutl")], [])


def load_chronik(name: str, binary: Path) -> None:
    """As Chronik's Dockerfile.binary."""
    config = {
        "Entrypoint": ["chronik-server"],
        "Env": ["PATH=/usr/local/bin"],
        "User": "1001",
        "Volumes": {"/data": {}},
    }
    load(name, {"/usr/local/bin/chronik-server": binary, "/bin/sh": Path("/bin/sh")}, **config)


def load_server(name: str, programs: list[Path], entrypoint: list[str]) -> None:
    paths = {f"/usr/local/bin/{program.name}": program for program in programs}
    load(name, paths, Entrypoint=entrypoint, Env=["PATH=/usr/local/bin"])


if __name__ == "__main__":
    for version in SERVERS:
        version.install()
