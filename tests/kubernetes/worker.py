"""A further node, in namespaces and cgroups of its own."""

import os
import secrets
import subprocess
import sys
from pathlib import Path

import images
import machine
from commands import eventually, run

ISOLATE = Path(__file__).with_name("isolate")


class Worker:
    def __init__(self, number: int) -> None:
        self.number, self.name = number, f"node-{number}"
        self.boot()

    def boot(self) -> None:
        roots = list(machine.CGROUPS.iterdir()) if machine.V1_CONTROLLERS else [machine.CGROUPS]
        name = f"{self.name}-{secrets.token_hex(4)}"
        for root in roots:
            (root / name).mkdir()
            for setting in ("cpuset.cpus", "cpuset.mems", "cpu.shares"):
                if machine.V1_CONTROLLERS and (root / setting).exists():
                    (root / name / setting).write_text((root / setting).read_text())
        environment = os.environ | {"NODE_CGROUPS": " ".join(str(root / name) for root in roots)}
        self.process = subprocess.Popen([ISOLATE, sys.executable, machine.__file__, str(self.number)], env=environment)
        pid = str(self.process.pid)
        eventually("a namespace", lambda: not os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net"))
        run("ip", "link", "add", self.name, "up", "master", "pods", "type", "veth", "peer", "uplink", "netns", pid)
        images.NODES[self.name] = ["nsenter", f"--target={pid}", "--mount", f"--pid=/proc/{pid}/ns/pid_for_children"]

    def kill(self) -> None:
        """Cuts the power. The disk stays."""
        del images.NODES[self.name]
        run("ip", "link", "delete", self.name)
        self.process.kill()
        self.process.wait()
