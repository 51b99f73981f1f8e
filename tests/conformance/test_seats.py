"""Vault, MinIO and Galera follow `/v1/peers` on EC2 through the loss of every host, with one flag and no operator."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from aws_double import SPEC, Group, require_aws, serve_aws
from cluster import documented
from hosts import AGENT, consistently, eventually
from test_upgrade import released_agent

SERVERS = ["galera", "minio", "vault"]
GALERA_DATA = "/var/lib/galera/data"
# How a user of 0.7.0 or 0.8.0 starts MinIO. The voters of 0.7.0 have no address.
MINIO_FROM_VOTERS = r"""
until voters=$(curl -fsS localhost:7947/v1/bootstrap | jq -r '.voters[]? | .addr // .name' | cut -d: -f1 | grep .)
do sleep 1; done
mkdir -p /var/lib/minio/data/drive
exec minio server $(printf 'http://%s:9000/var/lib/minio/data/drive ' $voters)
"""


class Deployment:
    """The hosts of one example, and a client that writes from the first start to the end of the test."""

    def __init__(self, group):
        self.group, self.cluster, self.kind = group, group.cluster, group.cluster.kind
        # The hosts in seat order, including one that is gone and has no successor.
        self.seats = []
        self.ordinals = {}
        self.writer = self.identity = None
        # A program that replaces the system's curl on new hosts.
        self.curl = None

    def launch(self):
        """Adds a host with the commands of the example's README. Nothing is started."""
        agent, server = self.kind.commands().splitlines()
        assert agent == f'chronik-agent --retry-join "{SPEC}" --bootstrap-expect 3'

        host = self.group.launch()
        host.check("rm -r /etc/chronik-agent")
        host.commands = {"agent": agent, "server": server}
        if self.curl:
            (host.dir / "bin/curl").symlink_to(self.curl)
        return host

    def form(self):
        """Starts three hosts out of order: a server before its agent, and one host late. Returns the creator."""
        first, second, third = (self.launch() for _ in range(3))
        third.start("server")
        second.start("agent")
        third.start("agent")
        eventually(lambda: len(third.api("/v1/members")["members"]) == 2)
        assert not has_seat(third)

        first.start("agent")
        eventually(lambda: "has not asked for its peers" in status(first))
        first.start()
        second.start()

        self.read_seats()
        self.connect()
        self.settle()
        return self.seats[0]

    def read_seats(self):
        hosts = {host.name: host for host in self.cluster.hosts}
        answer = eventually(lambda: peers(self.cluster.hosts[0]))
        self.seats = [hosts[peer["name"]] for peer in answer["peers"]]

    def connect(self):
        eventually(self.kind.initialize, errors=self.kind.errors)
        self.writer = self.cluster.start_writer()

    def settle(self):
        """Waits until the agents agree on the seats, and their holders form the first cluster and take writes."""
        eventually(self.check_seats)
        self.wait_for_servers()

    def check_seats(self, has_servers=True):
        expected = [
            (seat, host.name, host.ip, "alive" if host.alive else "gone") for seat, host in enumerate(self.seats, 1)
        ]
        for host in self.holders():
            answer = peers(host)
            assert [(it["seat"], it["name"], it["host"], it["status"]) for it in answer["peers"]] == expected, host
            assert answer["seat"] == self.seats.index(host) + 1
            if has_servers:
                assert not answer["create"], "a host may create a second cluster"
                assert [it["has_data"] for it in answer["peers"]] == [it.alive for it in self.seats], host
                health = "healthy" if self.holders() == self.seats else "degraded"
                assert host.health() == health, status(host)
            for peer in answer["peers"]:
                assert self.ordinals.setdefault(peer["ordinal"], peer["name"]) == peer["name"], "an ordinal was reused"

    def wait_for_servers(self):
        def check():
            self.kind.check_members(self.holders(), set(self.writer.acknowledged))
            return {self.kind.identity(host) for host in self.holders()}

        identities = eventually(check, errors=self.kind.errors)
        self.identity = self.identity or min(identities)
        assert identities == {self.identity}
        self.writer.wait_for_progress()

    def holders(self):
        return [host for host in self.seats if host.alive]

    def terminate(self, host, number=signal.SIGKILL):
        host.stop(number=number)
        self.group.terminate(host)

    def hand_over(self, old, new):
        self.seats[self.seats.index(old)] = new

    def restart(self, number=signal.SIGTERM):
        """Stops all hosts at the same time, and starts them again."""
        hosts = self.cluster.hosts
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(lambda host: host.stop(number=number), hosts))
        for host in reversed(hosts):
            host.start()


@pytest.fixture
def deploy(new_cluster):
    """Returns a function that creates an empty deployment of a server."""
    with ExitStack() as cleanup:

        def create(server):
            cluster = new_cluster(server)
            return Deployment(Group(cleanup.enter_context(serve_aws()), cluster))

        yield create


def peers(host):
    return host.api("/v1/peers?look=true")


def status(host):
    return " ".join(host.run("chronik-agent status").text.split())


def has_seat(host):
    reply = host.check("curl -sS -m 20 -o /dev/null -w '%{http_code}' 'localhost:7947/v1/peers?look=true'")
    assert reply in ("200", "503"), reply
    return reply == "200"


def is_serving(kind, host):
    try:
        kind.identity(host)
    except kind.errors:
        return False
    return True


# The gate has Galera, which does not need micromamba.
@pytest.mark.parametrize("server", [pytest.param("galera", marks=pytest.mark.smoke), "minio", "vault"])
def test_survivors_restart_without_the_creator(deploy, record_property, server):
    deployment = deploy(server)
    creator = deployment.form()

    deployment.terminate(creator)
    deployment.settle()

    deployment.restart()
    deployment.settle()

    deployment.hand_over(creator, deployment.launch().start())
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.parametrize("server", SERVERS)
def test_lost_disk_and_power_cut_make_no_second_cluster(deploy, record_property, server):
    deployment = deploy(server)
    creator = deployment.form()

    creator.lose_disk()
    deployment.settle()

    deployment.restart(signal.SIGKILL)
    deployment.settle()

    # This time the creator's server returns first, so that no other can tell it about the cluster.
    for host in deployment.seats:
        host.kill()
    creator.lose_disk()
    for host in deployment.seats:
        host.start("agent")
    eventually(lambda: deployment.check_seats(has_servers=False))
    consistently(lambda: not is_serving(deployment.kind, creator), 10)

    for host in deployment.seats:
        host.start()
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
@pytest.mark.parametrize("server", SERVERS)
def test_refresh_launching_first_and_then_terminating_first(deploy, record_property, server):
    deployment = deploy(server)
    deployment.form()

    for old in list(deployment.seats):
        new = deployment.launch().start()
        new.wait_for_decision("join")
        consistently(lambda new=new: not has_seat(new), 3)
        deployment.terminate(old, signal.SIGTERM)
        deployment.hand_over(old, new)
        deployment.settle()

    for old in deployment.seats[::-1]:
        deployment.terminate(old)
        deployment.hand_over(old, deployment.launch().start())
        deployment.settle()

    deployment.restart()
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
@pytest.mark.parametrize("server", SERVERS)
def test_replaced_host_returns_to_another_seat(deploy, record_property, server):
    deployment = deploy(server)
    deployment.form()
    terminated, stopped, third = deployment.seats

    stopped.kill()
    deployment.hand_over(stopped, deployment.launch().start())
    replace = f"chronik-agent voters replace {stopped.name} --yes"
    # The examples have no check that shows the other copies to be complete.
    eventually(lambda: "may have the last copy" in third.run(replace).text)
    eventually(lambda: third.check(f"{replace} --i-will-lose-data"))
    deployment.settle()

    stopped.start()
    eventually(stopped.decision)
    consistently(lambda: not has_seat(stopped) and not is_serving(deployment.kind, stopped), 5)

    deployment.terminate(terminated)
    deployment.hand_over(terminated, stopped)
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
@pytest.mark.parametrize("server", ["galera", "minio"])
def test_volume_moves_to_a_new_host_and_keeps_its_ordinal(deploy, record_property, server):
    deployment = deploy(server)
    old = deployment.form()
    ordinal = peers(old)["ordinal"]

    new = deployment.launch()
    old.move_data_to(new)
    deployment.group.terminate(old)
    deployment.hand_over(old, new.start())
    deployment.ordinals[ordinal] = new.name
    deployment.settle()

    assert peers(new)["ordinal"] == ordinal
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
@pytest.mark.parametrize("server", ["minio", "vault"])
def test_example_replaces_a_host_with_the_oldest_curl(oldest_curl, deploy, record_property, server):
    deployment = deploy(server)
    deployment.curl = oldest_curl
    creator = deployment.form()

    deployment.terminate(creator)
    deployment.hand_over(creator, deployment.launch().start())
    deployment.settle()

    if server == "minio":
        eventually(lambda: any('"objects_scanned"' in host.log("server") for host in deployment.seats))
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
def test_galera_admits_no_server_without_its_certificate(deploy):
    deployment = deploy("galera")
    creator = deployment.form()
    handshake = creator.run(f"sleep 2 | openssl s_client -connect {creator.ip}:4567")
    assert "certificate required" in handshake.text, handshake.text

    deployment.terminate(creator)
    successor = deployment.launch()
    successor.edit("server", "/etc/mysql/galera.pem", "")
    successor.start()
    eventually(lambda: "MariaDB has exited" in successor.log("server"))
    assert not successor.path("/var/lib/galera/data/test").exists()


@pytest.mark.nightly
def test_galera_state_transfer_needs_the_certificate(deploy, record_property):
    deployment = deploy("galera")
    creator = deployment.form()
    outsider = deployment.cluster.add_host()
    _, cert, key = deployment.cluster.certificate("galera")

    # The donors cannot connect, so the successor keeps its ports open.
    deployment.terminate(creator)
    successor = deployment.launch()
    successor.drop(f"ip saddr != {outsider.ip} tcp dport {{ 4444, 4568 }}")
    deployment.hand_over(creator, successor.start())

    def wait_for_port(port):
        eventually(lambda: bool(successor.check(f"ss -Hltn sport = :{port}")))

    wait_for_port(4444)
    module = f"rsync://{successor.ip}:4444/rsync_sst/"
    assert not outsider.run(f"rsync /etc/hosts {module}", 20).ok, "another host can write to the data directory"
    assert not outsider.run(f"rsync {module}", 20).ok, "another host can read the data directory"
    for port in (4444, 4568):
        for flags, alert in (("", "certificate required"), (f"-cert {cert} -key {key}", "unknown ca")):
            wait_for_port(port)
            handshake = outsider.run(f"sleep 2 | openssl s_client -connect {successor.ip}:{port} {flags}")
            assert alert in handshake.text, handshake.text

    outsider.destroy()
    successor.check("nft delete table ip faults")
    deployment.settle()
    record_property("writes", deployment.writer.verify())


def test_galera_restarts_only_from_the_newest_data(deploy, record_property):
    deployment = deploy("galera")
    deployment.form()
    first, second, last = deployment.seats

    for host in (first, second):
        host.stop()
        deployment.writer.wait_for_progress()
    last.stop()
    first.start()
    second.start()
    consistently(lambda: not any(is_serving(deployment.kind, host) for host in (first, second)), 20)
    last.start()
    deployment.settle()

    # One of two servers is not a majority, so the crash of the other ends the primary component.
    deployment.terminate(last)
    deployment.settle()
    first.kill("server")
    first.start()
    deployment.settle()
    record_property("writes", deployment.writer.verify())


def has_erased_position(host):
    return "00000000-0000" in host.check(f"cat {GALERA_DATA}/grastate.dat")


def cut_power_in_alter_table(deployment, hosts):
    """Kills `hosts` while each of them runs the statement."""
    table = "CREATE TABLE slow (id INT PRIMARY KEY); INSERT INTO slow SELECT seq FROM seq_1_to_20000"
    hosts[0].check(f"mariadb test -e '{table}'")
    deployment.writer.wait_for_progress()
    for host in hosts:
        eventually(lambda host=host: not has_erased_position(host) and host.run(f"test -e {GALERA_DATA}/complete").ok)

    alter = "ALTER TABLE slow ADD digest CHAR(32) AS (MD5(REPEAT(id, 1000000))) STORED"
    with ThreadPoolExecutor(len(hosts) + 1) as pool:
        pool.submit(hosts[0].run, f"mariadb test -e '{alter}'")
        try:
            eventually(lambda: all(map(has_erased_position, hosts)))
        finally:
            list(pool.map(lambda host: host.kill(), hosts))
    assert all(map(has_erased_position, hosts))


def assert_galera_stays_stopped(deployment):
    for host in deployment.seats:
        host.start()
    for host in deployment.seats:
        eventually(lambda host=host: host.check(f"socat -u TCP:{host.ip}:4570 -").startswith("stopped"))
    consistently(lambda: all(it.check("cat /run/galera-state").startswith("stopped") for it in deployment.seats), 15)


@pytest.mark.nightly
@pytest.mark.parametrize("stopped", [0, 1, 2], ids="{}-stopped-earlier".format)
def test_galera_restarts_after_a_power_cut_in_alter_table(deploy, record_property, stopped):
    deployment = deploy("galera")
    deployment.form()
    # These hosts keep their saved positions, but lack the later writes.
    for host in deployment.seats[:stopped]:
        host.stop()
        deployment.writer.wait_for_progress()

    cut_power_in_alter_table(deployment, deployment.seats[stopped:])
    for host in deployment.seats:
        host.start()

    deployment.settle()
    for host in deployment.seats:
        assert deployment.kind.query(host, "SELECT COUNT(*) FROM test.slow") == ((20000,),)
    assert len({deployment.kind.query(host, "SHOW CREATE TABLE test.slow") for host in deployment.seats}) == 1
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
def test_galera_restarts_from_neither_an_unproven_copy_nor_an_older_one(deploy, record_property):
    deployment = deploy("galera")
    deployment.form()
    *older, newest = deployment.seats
    for host in older:
        host.stop()
        deployment.writer.wait_for_progress()
    cut_power_in_alter_table(deployment, [newest])

    # An interrupted state transfer leaves the same files.
    newest.check(f"rm {GALERA_DATA}/complete")
    assert_galera_stays_stopped(deployment)

    newest.stop("server")
    newest.check(documented("examples/galera/README.md", "## If the cluster stays stopped"))
    newest.start()
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
def test_galera_does_not_take_inconsistent_data_for_complete(deploy, record_property):
    deployment = deploy("galera")
    damaged = deployment.form()
    other = deployment.seats[1]
    starts = damaged.services["server"].starts

    damaged.check("mariadb test -e 'SET wsrep_on = OFF; INSERT INTO numbers VALUES (-1), (-2)'")
    other.check("mariadb test -e 'INSERT INTO numbers VALUES (-1)'")
    eventually(lambda: has_erased_position(damaged) and not damaged.run(f"test -e {GALERA_DATA}/complete").ok)
    assert damaged.services["server"].starts == starts

    deployment.restart(signal.SIGKILL)
    deployment.settle()
    assert all(-2 not in deployment.kind.read(host) for host in deployment.seats)
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
@pytest.mark.parametrize("server", ["galera", "vault"])
def test_creator_that_failed_creates_no_cluster_after_its_replacement(deploy, record_property, server):
    deployment = deploy(server)
    for _ in range(3):
        deployment.launch().start("agent")
    deployment.read_seats()
    creator, second, third = deployment.seats

    command = creator.commands["server"]
    creator.commands["server"] += " --no-such-option"
    for host in deployment.seats:
        host.start()
    eventually(lambda: creator.services["server"].starts > 1)
    creator.kill()
    deployment.hand_over(creator, deployment.launch().start())
    eventually(lambda: second.check(f"chronik-agent voters replace {creator.name} --yes --i-will-lose-data"))

    # The creator has reported data, so only an operator can know that it has none.
    eventually(lambda: "chronik-agent bootstrap create" in status(second))
    second.check("chronik-agent bootstrap create --yes")
    deployment.connect()
    deployment.settle()

    creator.commands["server"] = command
    creator.start()
    deployment.terminate(third)
    deployment.hand_over(third, creator)
    deployment.settle()
    record_property("writes", deployment.writer.verify())


def test_refresh_before_the_first_start(deploy, record_property):
    deployment = deploy("galera")
    for _ in range(3):
        deployment.launch().start("agent")
    deployment.read_seats()

    # The successors wait until the last seat has a server.
    for old in list(deployment.seats):
        new = deployment.launch().start()
        new.wait_for_decision("join")
        deployment.terminate(old, signal.SIGTERM)
        deployment.hand_over(old, new)
        eventually(lambda: deployment.check_seats(has_servers=False))

    deployment.connect()
    deployment.settle()
    record_property("writes", deployment.writer.verify())


@pytest.mark.nightly
def test_minio_from_released_voters_restarts_after_upgrade_and_replacement(deploy, record_property):
    released = released_agent()
    require_aws(released)
    deployment = deploy("minio")

    def launch(agent):
        host = deployment.launch()
        host.install_agent(agent)
        host.commands["server"] = MINIO_FROM_VOTERS
        return host.start()

    hosts = {host.name: host for host in (launch(released) for _ in range(3))}
    deployment.connect()
    deployment.seats = [hosts[voter["name"]] for voter in hosts["host-1"].decision()["voters"]]
    deployment.wait_for_servers()

    for host in deployment.seats:
        host.stop("agent")
        host.install_agent(AGENT)
        eventually(host.start().decision)
    eventually(lambda: deployment.check_seats(has_servers=False))
    deployment.wait_for_servers()

    old = deployment.seats[0]
    deployment.terminate(old)
    deployment.hand_over(old, launch(AGENT))
    eventually(lambda: deployment.check_seats(has_servers=False))
    for host in deployment.seats:
        assert [it["name"] for it in host.decision()["voters"]] == [it.name for it in deployment.seats]

    # The survivors start first, so their agents must remember the successor.
    successor, *survivors = deployment.seats
    for host in deployment.seats:
        host.stop()
    for host in survivors:
        host.start()
    deployment.writer.wait_for_progress()
    for host in survivors:
        assert host.decision()["voters"][0]["addr"] == f"{successor.ip}:7946"

    successor.start()
    written = set(deployment.writer.acknowledged)
    eventually(
        lambda: all(written <= deployment.kind.read(it) for it in deployment.seats), errors=deployment.kind.errors
    )

    for host in deployment.seats:
        _, host.commands["server"] = deployment.kind.commands().splitlines()
    deployment.restart()
    deployment.settle()
    record_property("writes", deployment.writer.verify())
