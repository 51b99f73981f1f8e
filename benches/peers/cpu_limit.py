"""CPU limits for processes, as a container runtime sets them."""

import contextlib
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

CGROUP_V1 = Path("/sys/fs/cgroup/cpu")
CGROUP_V2 = Path("/sys/fs/cgroup")
# The default of the kernel and of Kubernetes.
PERIOD_US = 100_000


@contextlib.contextmanager
def limited(processes: Sequence[subprocess.Popen], millicores: int) -> Iterator[None]:
    """Puts each process into a cgroup of its own, and afterwards into the root cgroup."""
    if CGROUP_V1.exists():
        root, quota_file, unlimited = CGROUP_V1, "cpu.cfs_quota_us", "-1"
    else:
        root, quota_file, unlimited = CGROUP_V2, "cpu.max", "max"

    with contextlib.ExitStack() as stack:
        for process in processes:
            group = root / f"peers-{os.getpid()}-{process.pid}"
            group.mkdir()
            stack.callback(remove, group)
            stack.callback((group / quota_file).write_text, unlimited)

            (group / "cgroup.procs").write_text(str(process.pid))
            (group / quota_file).write_text(str(PERIOD_US * millicores // 1000))
        yield


def remove(group: Path) -> None:
    # A process that is exiting cannot be moved, and stays listed for a moment.
    while pids := (group / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            (group.parent / "cgroup.procs").write_text(pids[0])
    group.rmdir()
