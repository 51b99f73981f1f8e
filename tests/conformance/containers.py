"""Containers on the test hosts: podman under the name `docker`, the images of the recipes, and ECS's container agent."""

import fcntl
import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from hosts import AGENT, REPO, eventually, shell
from packages import CACHE

PODMAN_COMPOSE = Path(os.environ.get("PODMAN_COMPOSE", REPO / ".ci/.venv/bin/podman-compose"))
PYTHON = Path("/usr/bin/python3").resolve()
# The parts of Chronik's published image on which a recipe depends, or which it must override.
STAND_IN = """FROM scratch
COPY root/ /
COPY --chown=1001:1001 data /data
ENV PATH=/usr/local/bin:/usr/bin
USER chronik
VOLUME /data
HEALTHCHECK CMD ["nc", "-z", "localhost", "9092"]
ENTRYPOINT ["chronik-server"]
CMD ["start", "--bind", "0.0.0.0", "--data-dir", "/data"]
"""
DOCKER = f"""#!/bin/sh
if [ "$1" = compose ]; then shift; exec {PODMAN_COMPOSE} "$@"; fi
exec podman "$@"
"""


def unpack_chronik(image):
    """Unpacks an image of Chronik into the cache, and returns a script that runs its server without a container.

    The script's directory also has the image's files in `root`, and the image itself as `image.tar`.
    """
    engine, image = engine_with(image), shlex.quote(image)
    (description,) = json.loads(shell(f"{engine} image inspect {image}"))
    directory = CACHE / f"chronik-{description['Id'].removeprefix('sha256:')[:12]}"
    script, root = directory / "chronik-server", directory / "root"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / ".chronik.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if script.exists():
            return script
        shutil.rmtree(directory, ignore_errors=True)
        root.mkdir(parents=True)
        shell(f"{engine} save --output {directory}/image.tar {description['Id']}")
        container = shell(f"{engine} create --network none {description['Id']} none").strip()
        try:
            shell(f"{engine} export --output {directory}/root.tar {container}")
        finally:
            shell(f"{engine} rm --volumes {container}")
        shell(f"tar -C {root} -xf {directory}/root.tar && rm {directory}/root.tar")
        new = script.with_suffix(".new")
        new.write_text(f'#!/bin/sh\nhere=$(dirname "$0")\nexec {server_command(directory)} "$@"\n')
        new.chmod(0o755)
        return new.rename(script)


def engine_with(image):
    """Returns podman or docker, whichever has the image. If neither has, the first pulls it."""
    engines = [engine for engine in ("podman", "docker") if shutil.which(engine)]
    assert engines, "neither podman nor docker is installed"
    for engine in engines:
        if subprocess.run([engine, "image", "inspect", image], capture_output=True, check=False).returncode == 0:
            return engine
    shell(f"{engines[0]} pull --quiet {shlex.quote(image)}")
    return engines[0]


def server_command(directory):
    """Returns the command for the server in `directory`/root, in which $here stands for `directory`."""
    program = "root/usr/local/bin/chronik-server"
    assert (directory / program).is_file(), "the image has no /usr/local/bin/chronik-server"
    # The image's C library can be newer than this machine's, so the image's own loader starts the program.
    loaders = sorted(path for path in directory.glob("root/**/ld-linux*.so*") if not path.is_symlink())
    if not loaders:
        return f'"$here/{program}"'
    loader = loaders[0].relative_to(directory)
    # The link gives the process the server's name.
    (directory / "loader").mkdir()
    (directory / "loader/chronik-server").symlink_to(".." / loader)
    libraries = f"$here/{loader.parent}:$here/root/usr/lib:$here/root/usr/local/lib"
    return f'"$here/loader/chronik-server" --library-path "{libraries}" "$here/{program}"'


def image_archive(server):
    """Returns the image from which `unpack_chronik` made the program `server`, or None for any other program."""
    archive = server and Path(server).with_name("image.tar")
    return archive if archive and archive.parent.parent == CACHE else None


class Images:
    """A store that all hosts read, with the agent's image and Chronik's, or a stand-in for it."""

    def __init__(self, directory, server, chronik):
        """`server` is CHRONIK_SERVER, or None for the double. Whatever its version, its image is named `chronik`."""
        self.dir, self.store = directory, directory / "store"
        self.podman = f"podman --root {self.store} --runroot {directory}/run --events-backend none"
        self.podman += " --storage-driver overlay --storage-opt overlay.skip_mount_home=true"
        shell(f"CARGO_TARGET_DIR={directory} {REPO}/deploy/image --binary {AGENT}")
        (archive,) = directory.glob("image/*.tar")
        self.agent = self.load(archive)
        archive.unlink()
        if archive := image_archive(server):
            self.tag(self.load(archive), chronik)
        else:
            self.build_stand_in(chronik, server)

    def load(self, archive):
        return shell(f"{self.podman} load --quiet --input {archive}").split()[-1]

    def build_stand_in(self, name, server):
        context = self.dir / "context"
        root = context / "root"
        for folder in (context / "data", root / "etc", root / "tmp", root / "usr/local/bin"):
            folder.mkdir(parents=True)
        (root / "tmp").chmod(0o1777)
        (root / "etc/passwd").write_text("chronik:x:1001:1001::/home/chronik:/bin/sh\n")
        program = root / "usr/local/bin/chronik-server"
        if server:
            shell(f"strip -o {program} {server}")
        else:
            program.write_text(f"#!{PYTHON}\n" + Path(__file__).with_name("chronik_double.py").read_text())
            shell(f"install -D {PYTHON} {root}{PYTHON}")
            unused = shutil.ignore_patterns("config-*", "test")
            shutil.copytree(f"/usr/lib/{PYTHON.name}", root / "usr/lib" / PYTHON.name, symlinks=True, ignore=unused)
        program.chmod(0o755)
        # Unlike a release, the agent under test is linked dynamically, and it runs in this image too.
        for library in set(re.findall(r"(/\S+) \(", shell(f"ldd {server or PYTHON} {AGENT} || true"))):
            shell(f"install -D {library} {root}{library}")
        (context / "Containerfile").write_text(STAND_IN)
        shell(f"{self.podman} build --quiet --format docker --tag {name} {context}")
        shutil.rmtree(context)

    def tag(self, image, name):
        shell(f"{self.podman} tag {image} {name}")


def install_docker(host, images, environment, volumes):
    """Gives a host `docker` and `docker compose`. Every container gets these variables and volumes."""
    host.write(
        "/etc/containers/storage.conf",
        f"""[storage]
driver = "overlay"
graphroot = "/var/lib/containers/storage"
runroot = "/run/containers/storage"
options.additionalimagestores = ["{images.store}"]
""",
    )
    host.write(
        "/etc/containers/containers.conf",
        f"""[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
env = {json.dumps([f"{name}={value}" for name, value in environment.items()])}
log_driver = "k8s-file"
volumes = {json.dumps(volumes)}
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
pull_policy = "never"
runtime = "runc"
[network]
network_backend = "netavark"
""",
    )
    host.write(str(host.dir / "bin/docker"), DOCKER, 0o755)


def remove_containers(host):
    """Prints the ends of the logs, which pytest shows after a failure. Only removal frees the containers' cgroups."""
    for name in host.check("podman ps --all --format '{{.Names}}'").split():
        print(f"--- {host} {name}\n{host.run(f'podman logs --tail 25 {name}').text}")
    eventually(lambda: host.check("podman rm --all --force --depend --time 0"))


class Task:
    """Runs a registered task definition on a host, as ECS's container agent does. It refuses keys that it does not know."""

    # `start` applies the first two. The others take effect only in ECS's scheduler or on AWS.
    IGNORED = ("dependsOn", "healthCheck", "essential", "logConfiguration", "memoryReservation", "restartPolicy")

    def __init__(self, aws, host, family):
        self.host, self.ssm = host, aws.client("ssm")
        self.definition = aws.client("ecs").describe_task_definition(taskDefinition=family)["taskDefinition"]
        self.containers = self.definition["containerDefinitions"]
        assert self.definition["networkMode"] == "host"

    def start(self):
        for container in self.containers:
            for dependency in container.get("dependsOn", []):
                self.wait_for(dependency["containerName"], dependency["condition"])
            self.host.check(shlex.join(["podman", "run", "--detach", "--network=host", *self.arguments(container)]))
        return self

    def wait_for(self, name, condition):
        if condition == "SUCCESS":
            assert self.host.check(f"podman wait {name}").strip() == "0"
        else:
            assert condition == "HEALTHY"
            kind, *command = next(it for it in self.containers if it["name"] == name)["healthCheck"]["command"]
            assert kind == "CMD"
            eventually(lambda: self.host.check(shlex.join(["podman", "exec", name, *command])))

    def arguments(self, container):
        # moto adds empty defaults.
        rest = {key: value for key, value in container.items() if value and key not in self.IGNORED}
        name = rest.pop("name")
        words = [f"--name={name}", "--no-healthcheck", f"--label=com.amazonaws.ecs.container-name={name}"]
        words += [f"--env={it['name']}={it['value']}" for it in rest.pop("environment", [])]
        for secret in rest.pop("secrets", []):
            parameter = self.ssm.get_parameter(Name=secret["valueFrom"].split(":parameter")[1], WithDecryption=True)
            assert parameter["Parameter"]["ARN"] == secret["valueFrom"]
            words.append(f"--env={secret['name']}={parameter['Parameter']['Value']}")
        for mount in rest.pop("mountPoints"):
            words.append(
                f"--volume={mount['sourceVolume']}:{mount['containerPath']}:{'ro' if mount.get('readOnly') else 'rw'}"
            )
        words += [f"--cap-drop={it}" for it in rest.pop("linuxParameters")["capabilities"]["drop"]]
        words.append(f"--read-only={rest.pop('readonlyRootFilesystem', False)}")
        words += [
            "--read-only-tmpfs=false",
            f"--memory={rest.pop('memory')}m",
            f"--stop-timeout={rest.pop('stopTimeout', 30)}",
        ]
        if user := rest.pop("user", None):
            words.append(f"--user={user}")
        if entrypoint := rest.pop("entryPoint", None):
            words.append(f"--entrypoint={json.dumps(entrypoint)}")
        words += [rest.pop("image"), *rest.pop("command")]
        assert not rest, rest
        return words

    def stop(self):
        """Stops the containers in reverse order, and deletes every volume that ECS would."""
        for container in reversed(self.containers):
            self.host.check(f"podman stop {container['name']} && podman rm --volumes {container['name']}")
        for volume in self.definition["volumes"]:
            if volume.get("dockerVolumeConfiguration", {}).get("scope") != "shared":
                self.host.check(f"podman volume rm {volume['name']}")
