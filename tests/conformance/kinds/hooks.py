"""A stand-in for a server with hooks. It runs while its data file exists, its members are files, and host-1 leads."""

from cluster import DOCUMENTED_SEEDS, Kind

ADDRESS = r"""$(sed 's/.*"address":"\([^"]*\)".*/\1/')"""
# A member's file is named after its address, and holds any further fields of its entry.
HOOKS = {
    "members": r"""
        read me </var/lib/db/address || exit 1
        for member in *; do
            read fields <$member
            all="$all${all:+,}{\"member\":\"$member\",\"address\":\"$member\"$fields}"
        done
        echo "{\"member\":\"$me\",\"leader\":\"10.0.0.1:5000\",\"members\":[$all]}"
    """,
    "admit": f"touch {ADDRESS}",
    "remove": f"rm {ADDRESS}",
}


class Server(Kind):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.members, self.hooks = cluster.dir / "members", cluster.dir / "hooks"
        self.members.mkdir()
        self.hooks.mkdir()
        for name in HOOKS:
            self.install(name)

    def install(self, name, before=""):
        """Installs a hook on all hosts. It first runs the shell command `before`."""
        new = self.hooks / "new"
        new.write_text(f"#!/bin/sh\ncd {self.members}\n{before}\n{HOOKS[name]}\n")
        new.chmod(0o755)
        new.replace(self.hooks / name)

    def commands(self):
        return (
            f"chronik-agent --retry-join '{DOCUMENTED_SEEDS}' --bootstrap-expect 3 --server hooks={self.hooks} "
            "--endpoint raft=:5000 --encrypt-key-file /etc/chronik-agent/key\n"
            "chronik-agent exec --attest /var/lib/db -- sh -c 'echo 10.0.0.1:5000 >/var/lib/db/address; sleep infinity'"
        )

    def provision(self, host):
        if len(self.cluster.all_hosts) <= self.cluster.size:
            self.entry(host).touch()

    def entry(self, host):
        return self.members / f"{host.ip}:5000"
