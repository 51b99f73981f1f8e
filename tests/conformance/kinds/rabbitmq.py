"""RabbitMQ, with pika as the client. Every number goes to a quorum queue and to a stream in another virtual host."""

import base64
import json
import shlex
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pika
from cluster import Kind
from hosts import REPO, eventually
from pika.exceptions import AMQPError

# Queue names are data, whatever characters they contain.
QUEUES = [("/", "numbers", "quorum"), ("tenant", 'it\'s a "stream" é.*', "stream")]
CONFIRM_TIMEOUT = 15
FRUGAL = "+S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none"
INTER_NODE_TLS = "-proto_dist inet_tls -ssl_dist_optfile /etc/rabbitmq/inter-node.config"
# `rabbitmqctl list_queues` needs the other nodes to connect back to the tool, whose host name is not fully qualified.
LIST_REPLICAS = """
    {ok, Servers, _} = ra:members({rabbit_stream_coordinator, node()}),
    Online = fun(Q) -> proplists:get_value(online, rabbit_amqqueue:info(Q, [online])) end,
    Queues = maps:from_list([{element(4, amqqueue:get_name(Q)), Online(Q)} || Q <- rabbit_amqqueue:list()]),
    base64:encode_to_string(rabbit_json:encode(Queues#{coordinator => [N || {_, N} <- Servers]})).
"""


class Server(Kind):
    data_dir = "/var/lib/rabbitmq/mnesia"
    errors = (*Kind.errors, AMQPError)

    def __init__(self, cluster):
        super().__init__(cluster)
        self.channels, self.tls, self.publishers = {}, None, ThreadPoolExecutor(max_workers=32)
        if self.secure:
            ca, certificate, key = cluster.certificate("app")
            self.tls = ssl.create_default_context(cafile=ca)
            self.tls.load_cert_chain(certificate, key)

    def provision(self, host):
        if self.cluster.size == 1:
            host.edit("agent", f'--retry-join "provider=file path={self.cluster.dir}/seeds"', "")
        if self.cluster.version.source == "system":
            # Debian's wrapper switches to the rabbitmq user, who cannot read the test's files.
            host.env["PATH"] = "/usr/lib/rabbitmq/bin:" + host.env["PATH"]
        host.env |= {
            "ERL_FLAGS": FRUGAL,
            "ERL_CRASH_DUMP": "/dev/null",
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
            "RABBITMQ_LOGS": "-",
            "RUNNING_UNDER_SYSTEMD": "1",
            # conda-forge's defaults point into its installation directory, which all hosts share.
            "RABBITMQ_CONFIG_FILES": "/etc/rabbitmq/conf.d",
            "RABBITMQ_LOG_BASE": "/var/log/rabbitmq",
            "RABBITMQ_ENABLED_PLUGINS_FILE": host.write("/etc/rabbitmq/enabled_plugins", "[].\n"),
        }
        host.write("/etc/rabbitmq/conf.d/test.conf", "net_ticktime = 15\n")
        if self.secure:
            # Erlang 25 looks for the address in a node name among the certificate's DNS names.
            aliases = [host.ip] if self.cluster.version.source == "system" else []
            files = self.cluster.certificate("node", host=host, aliases=aliases)
            for name, source in zip(("ca.pem", "node.pem", "node.key"), files, strict=True):
                host.write(f"/etc/rabbitmq/{name}", Path(source).read_text(), 0o600)
            host.write("/etc/rabbitmq/conf.d/tls.conf", (REPO / "examples/rabbitmq-tls/tls.conf").read_text())
            host.write(
                "/etc/rabbitmq/inter-node.config", (REPO / "examples/rabbitmq-tls/inter-node.config").read_text()
            )
            host.env["RABBITMQ_CTL_ERL_ARGS"] = INTER_NODE_TLS
        host.write("/etc/rabbitmq/conf.d/user.conf", "default_user = app\ndefault_pass = change-me\n")

    def node_name(self, host):
        return f"rabbit@{host.ip}"

    def ctl(self, host, *arguments):
        node = self.node_name(host)
        options = f"-q {'--longnames' * ('.' in node)} --erlang-cookie {self.secret} --node {node}"
        return host.check(f"rabbitmqctl {options} {shlex.join(arguments)}")

    def channel(self, host, vhost="/"):
        parameters = pika.ConnectionParameters(
            host.ip,
            5671 if self.secure else 5672,
            vhost,
            pika.PlainCredentials("app", "change-me"),
            ssl_options=pika.SSLOptions(self.tls, host.ip) if self.secure else None,
            heartbeat=10,
            blocked_connection_timeout=10,
        )
        channel = pika.BlockingConnection(parameters).channel()
        channel.confirm_delivery()
        return channel

    def declare(self, host, vhost, name, queue_type, size=None):
        arguments = {"x-queue-type": queue_type}
        if size:
            arguments["x-initial-cluster-size" if queue_type == "stream" else "x-quorum-initial-group-size"] = size
        channel = self.channel(host, vhost)
        with channel.connection:
            channel.queue_declare(name, durable=True, arguments=arguments)

    def initialize(self):
        host = self.cluster.hosts[0]
        # On a busy machine, rabbitmqctl's connection can time out. Both commands can be repeated.
        eventually(lambda: self.ctl(host, "add_vhost", "tenant"))
        eventually(lambda: self.ctl(host, "set_permissions", "-p", "tenant", "app", ".*", ".*", ".*"))
        size = self.cluster.size if self.cluster.size > 3 else None
        eventually(lambda: [self.declare(host, *queue, size) for queue in QUEUES], errors=self.errors)

    def publish(self, channel, name, number):
        channel.basic_publish("", name, str(number).encode(), pika.BasicProperties(delivery_mode=2), mandatory=True)

    def write(self, host, number):
        for vhost, name, _ in QUEUES:
            # A channel is reused only after a success.
            channel = self.channels.pop((host, vhost), None) or self.channel(host, vhost)
            # RabbitMQ 3.10 can drop a confirm when a stream restarts, and pika would wait for it indefinitely.
            self.publishers.submit(self.publish, channel, name, number).result(CONFIRM_TIMEOUT)
            self.channels[host, vhost] = channel

    def messages(self, host, vhost, name, queue_type):
        """Reads a queue without emptying it."""
        is_stream, numbers = queue_type == "stream", set()
        channel = self.channel(host, vhost)
        try:
            channel.basic_qos(prefetch_count=65535)
            arguments = {"x-stream-offset": "first"} if is_stream else None
            for method, _, body in channel.consume(name, arguments=arguments, inactivity_timeout=2):
                if method is None:
                    break
                numbers.add(int(body))
        finally:
            with suppress(AMQPError):
                channel.connection.close()
        return numbers

    def read(self, host):
        return set.intersection(*(self.messages(host, *queue) for queue in QUEUES))

    def write_unreplicated(self, count):
        host = self.cluster.hosts[1]
        self.declare(host, "/", "one", "classic")
        channel = self.channel(host)
        with channel.connection:
            for number in range(count):
                self.publish(channel, "one", number)
        return host

    def read_unreplicated(self, host):
        return self.messages(host, "/", "one", "classic")

    def replicas(self, host):
        """Returns the nodes that run a replica of each queue, and the members of the stream coordinator."""
        encoded = self.ctl(host, "eval", LIST_REPLICAS).strip().strip('"')
        return {name: sorted(nodes) for name, nodes in json.loads(base64.b64decode(encoded)).items()}

    def check_replicas(self):
        replicas = self.replicas(self.cluster.hosts[0])
        for name in ["coordinator", *(name for _, name, _ in QUEUES)]:
            assert replicas[name] == sorted(map(self.node_name, self.cluster.hosts)), replicas
