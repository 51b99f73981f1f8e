"""MariaDB Galera through the script in examples/galera, with PyMySQL as the client."""

import pymysql
from cluster import documented
from hosts import shell
from kinds.example import Example

# The hosts' disks are in memory.
SMALL = "[mariadbd]\ninnodb_log_file_size = 8M\ninnodb_buffer_pool_size = 16M\nskip_name_resolve\n"


class Server(Example):
    data_dir = "/var/lib/galera"
    errors = (AssertionError, OSError, pymysql.Error)

    def __init__(self, cluster):
        super().__init__(cluster)
        command = documented("examples/galera/README.md", "## Create the certificate")
        self.certificate = shell(f"cd {cluster.dir} && {command} cat galera.pem")

    def provision(self, host):
        host.write("/etc/mysql/galera.pem", self.certificate)
        host.write("/etc/mysql/conf.d/small.cnf", SMALL)
        host.env["GALERA_OPTIONS"] = "gcache.size=8M"

    def connect(self, host):
        timeouts = {"connect_timeout": 2, "read_timeout": 10, "write_timeout": 10}
        return pymysql.connect(
            host=host.ip, user="tester", password=self.secret, autocommit=True, ssl_disabled=True, **timeouts
        )

    def query(self, host, statement):
        with self.connection(host) as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall()

    def status(self, host):
        return dict(self.query(host, "SHOW STATUS LIKE 'wsrep%'"))

    def initialize(self):
        statements = (
            "CREATE DATABASE IF NOT EXISTS test; CREATE TABLE IF NOT EXISTS test.numbers (number INT PRIMARY KEY); "
            f"GRANT ALL ON test.* TO tester IDENTIFIED BY '{self.secret}'"
        )
        self.running_host().check(f'mariadb -e "{statements}"')

    def write(self, host, number):
        self.query(host, f"INSERT INTO test.numbers VALUES ({number})")

    def read(self, host):
        return {number for (number,) in self.query(host, "SELECT number FROM test.numbers")}

    def identity(self, host):
        return self.status(host)["wsrep_cluster_state_uuid"]

    def check_members(self, hosts, written):
        # Two primary components would share the cluster's UUID, but not their members. `wsrep_incoming_addresses` cannot
        # show those, because it misses a member that joins while the local server is still copying.
        statuses = {host: self.status(host) for host in hosts}
        assert sorted(int(it["wsrep_local_index"]) for it in statuses.values()) == list(range(len(hosts)))
        assert len({it["wsrep_cluster_conf_id"] for it in statuses.values()}) == 1
        for host, status in statuses.items():
            assert status["wsrep_cluster_status"] == "Primary", host
            assert status["wsrep_local_state_comment"] == "Synced", host
            assert int(status["wsrep_cluster_size"]) == len(hosts), host
            assert written <= self.read(host), host
