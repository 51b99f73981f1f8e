"""Test hosts that boot a minimal Debian with systemd. Their apt knows only the servers' packages in /srv/debs."""

import fcntl
import subprocess
from pathlib import Path

from hosts import Host, children, eventually, shell
from packages import CACHE, debian_mirror, run

SUITE = "bookworm"
SERVERS = ("etcd-server", "etcd-client", "nats-server", "systemd-resolved")
PATCHING = ("openssh-server", "unattended-upgrades", "needrestart")
ROOT = CACHE / "-".join(("root", SUITE, *SERVERS, *PATCHING))
# The exit code with which systemd-nspawn reports a reboot, and the seconds for which the host is then unreachable.
REBOOT_CODE, REBOOT_SECONDS = 133, 3


def install_root():
    """Builds the root directory that the hosts share. This needs the network, so call it before `new_cluster`."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / ".root.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if ROOT.exists():
            return
        partial = ROOT.with_suffix(".partial")
        shell(f"rm -rf --one-file-system {partial}")
        download = f"APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq download {' '.join(SERVERS)}"
        hook = f'mkdir "$1/srv/debs" && cd "$1/srv/debs" && {download} && dpkg-scanpackages . >Packages'
        flags = ["--quiet", "--variant=apt", "--include=systemd,systemd-sysv,dbus,iproute2,curl,adduser"]
        flags.append(f"--include={','.join(PATCHING)}")
        run("mmdebstrap", *flags, f"--customize-hook={hook}", SUITE, partial, debian_mirror())
        partial.rename(ROOT)


def own_cgroups():
    """Returns this process's cgroup in each hierarchy that systemd uses to track services."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    trees = (("", ""), ("unified", ""), ("systemd", "name=systemd"))
    groups = (Path(f"/sys/fs/cgroup/{tree}{own[name]}") for tree, name in trees if name in own)
    return [group for group in groups if (group / "cgroup.procs").exists()]


class BootedHost(Host):
    """Joins `cluster` with nothing installed. Services are managed with systemctl, not with `start` and `stop`."""

    def __init__(self, cluster, mounts=None, *, adds_interfaces=False):
        """`mounts` maps paths on the host to directories of this machine."""
        self.mounts, self.adds_interfaces = mounts or {}, adds_interfaces
        super().__init__(cluster, len(cluster.all_hosts) + 1)
        cluster.all_hosts.append(self)
        self.write("/etc/apt/sources.list", "deb [trusted=yes] file:/srv/debs ./\n")
        self.write("/etc/apt/apt.conf.d/yes", 'APT::Get::Assume-Yes "true";\n')
        self.check("apt-get update")

    def boot(self):
        self.env |= {"HOME": "/root", "NEEDRESTART_SUSPEND": "1"}
        # systemd-nspawn leaves the cgroup to an outer systemd, which a test machine may not have.
        self.cgroups = [group / f"{self.cluster.dir.name}-{self.name}" for group in own_cgroups()]
        marker = f"/etc/{self.cluster.dir.name}-{self.name}"
        steps = [f"mkdir {group} && echo $$ >{group}/cgroup.procs" for group in self.cgroups] + [
            "mount -t tmpfs tmpfs /run && mkdir root upper work",
            f"mount -t overlay overlay -o lowerdir={ROOT},upperdir=upper,workdir=work root",
            f": >root/etc/machine-id && echo {self.name} >root/etc/hostname",
            "ln -s /dev/null root/etc/systemd/system/timers.target",
            f"touch root{marker}",
        ]
        flags = "--register=no --keep-unit --console=passive --resolv-conf=off --link-journal=no"
        flags += "".join(f" --bind={source}:{target}" for target, source in self.mounts.items())
        if self.adds_interfaces:
            # systemd-nspawn withholds this, because it does not know that the host has its own network.
            flags += " --capability=CAP_NET_ADMIN"
        steps.append(
            f"while systemd-nspawn --quiet --boot --directory root {flags}; [ $? = {REBOOT_CODE} ]; "
            f"do ip link set eth0 down; sleep {REBOOT_SECONDS}; ip link set eth0 up; done"
        )
        command = ["unshare", "--mount", "--net", "sh", "-c", " && ".join(steps)]
        with open(self.dir / "console.log", "w") as log:
            self.unshare = subprocess.Popen(command, cwd=self.dir, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        # A command such as `systemctl reboot` must never reach this machine, even while the host is down. `nsenter --all`
        # would skip the namespaces that an exiting process has lost, so they are named, and the marker proves the root.
        child = "read -r pid _ </proc/$pid/task/$pid/children"
        # A forking nsenter would copy the SIGSTOP of a shutdown, and block it by never reaping its child.
        nsenter = 'nsenter --no-fork --target="$pid" --mount --uts --ipc --net --pid --cgroup'
        self.enter = ["sh", "-c", f'pid={self.unshare.pid}; {child}; {child}; exec {nsenter} "$@"', "-"]
        self.enter += ["sh", "-c", f'test -e {marker} -a -e /proc/1/root{marker} && "$@"; exit', "-"]
        eventually(lambda: self.check("systemctl is-active multi-user.target"))
        self.commands["journal"] = "journalctl --boot --follow --no-tail --output short-precise; false"
        self.start()

    @property
    def init(self):
        """The process id of systemd, which changes with each boot."""

        def find():
            (nspawn,) = children(self.unshare.pid)
            (init,) = children(nspawn)
            assert Path(f"/proc/{init}/comm").read_text() == "systemd\n"
            return init

        return eventually(find, errors=(AssertionError, OSError, ValueError))

    def boot_id(self):
        return self.check("cat /proc/sys/kernel/random/boot_id")

    def may_run_server(self):
        return self.run("systemctl is-active etcd").ok

    def destroy(self):
        if self.alive:
            self.kill()
            self.network(up=False)
            self.alive = False
            shell(f"kill -KILL {self.init}")
            self.unshare.wait()
            for group in self.cgroups:
                eventually(lambda group=group: shell(f"find {group} -type d -delete"))
