"""Stores for --backup, with direct access to the objects of one cluster name."""

import json
import os
import subprocess
import threading
from contextlib import contextmanager

import boto3
import pytest
from aws_double import REGION, s3_error, serve_aws
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from hosts import AGENT, Host, eventually, shell
from packages import SEAWEEDFS

BUCKET, PREFIX = "backups", "team/prod"
# The backups of the default cluster name.
FOLDER = "chronik/backups"


def require_backup():
    """Skips the test if the agent was built without backups."""
    result = subprocess.run([AGENT, "--check", "--backup", "/dev/null"], capture_output=True, text=True, check=False)
    if "the `backup` feature" in result.stderr:
        pytest.skip("NOT TESTED: the agent was built without the feature backup")


class Directory:
    """A directory on a share of its own. Create it before the hosts, which do not see later mounts."""

    def __init__(self, cluster):
        self.share = cluster.dir / "share"
        self.url = self.share / "store"
        shell(f"mkdir {self.share} && mount -t tmpfs tmpfs {self.share} && mkdir {self.url}")

    def connect(self, host):
        return host

    def names(self):
        return {path.name for path in (self.url / FOLDER).glob("*")}

    def read(self, name):
        return (self.url / FOLDER / name).read_bytes()

    def write(self, name, content):
        (self.share / "new").write_bytes(content)
        (self.share / "new").replace(self.url / FOLDER / name)

    def unfinished(self):
        return [name for name in self.names() if name.endswith(".partial")]

    @contextmanager
    def full(self):
        usage = os.statvfs(self.share)
        shell(f"mount -o remount,size={(usage.f_blocks - usage.f_bfree) * usage.f_frsize + 2**20} {self.share}")
        yield
        shell(f"mount -o remount,size=1g {self.share}")

    @contextmanager
    def unreachable(self):
        moved = self.url.rename(self.share / "unmounted")
        yield "the directory does not exist"
        moved.rename(self.url)


class Bucket:
    def __init__(self, client, query=""):
        self.client, self.url = client, f"s3://{BUCKET}/{PREFIX}{query}"
        eventually(lambda: client.create_bucket(Bucket=BUCKET), errors=(BotoCoreError, ClientError))

    def keys(self):
        return [it["Key"] for it in self.client.list_objects_v2(Bucket=BUCKET).get("Contents", [])]

    def names(self):
        paths = (key.rpartition("/") for key in self.keys())
        return {name for folder, _, name in paths if folder == f"{PREFIX}/{FOLDER}"}

    def read(self, name):
        return self.client.get_object(Bucket=BUCKET, Key=f"{PREFIX}/{FOLDER}/{name}")["Body"].read()

    def write(self, name, content):
        self.client.put_object(Bucket=BUCKET, Key=f"{PREFIX}/{FOLDER}/{name}", Body=content)

    def unfinished(self):
        return self.client.list_multipart_uploads(Bucket=BUCKET).get("Uploads", [])


class Moto(Bucket):
    """S3, with the credentials of an instance's role."""

    def __init__(self, aws):
        super().__init__(aws.client("s3"))
        self.aws, self.connect = aws, aws.connect

    @contextmanager
    def fault(self, function):
        previous, self.aws.s3_fault = self.aws.s3_fault, function
        yield
        self.aws.s3_fault = previous

    def full(self):
        return self.fault(lambda _, request: request.args.get("partNumber") == "2" and s3_error("StorageFull", 507))

    @contextmanager
    def unreachable(self):
        ended = threading.Event()
        with self.fault(lambda *_: ended.wait() and s3_error("RequestTimeout", 400)):
            yield "check that this host can reach the store"
        ended.set()


class Seaweed(Bucket):
    """SeaweedFS on a host of its own. It checks signatures, and the agents reach it over TLS with a private CA."""

    secret = "store-s3cret"

    def __init__(self, host):
        self.host = host
        self.ca, cert, key = host.cluster.certificate("s3", "store-ca", host=host)
        users = {"admin": ["Admin"], "agent": ["Read", "List", "Write"], "reader": ["Read", "List"]}
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": self.secret}], "actions": actions}
            for name, actions in users.items()
        ]
        host.write("/etc/s3.json", json.dumps({"identities": identities}))
        host.check(f"cp {cert} /etc/s3.pem && cp {key} /etc/s3.key")
        # Its Unix sockets have fixed names in /tmp.
        host.commands["store"] = (
            f"cd {SEAWEEDFS.prefix}/bin && mount -t tmpfs tmpfs /tmp && exec ./weed server -dir=/var/lib -ip={host.ip} "
            "-master.peers=none -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=100 "
            "-s3 -s3.config=/etc/s3.json -s3.cert.file=/etc/s3.pem -s3.key.file=/etc/s3.key"
        )
        host.start()
        endpoint = f"https://{host.ip}:8333"
        config = Config(proxies={}, retries={"max_attempts": 0})
        session = boto3.Session("admin", self.secret, region_name=REGION)
        client = session.client("s3", endpoint_url=endpoint, verify=self.ca, config=config)
        super().__init__(client, f"?endpoint={endpoint}")

    def connect(self, host):
        profile = f"[default]\naws_access_key_id = agent\naws_secret_access_key = {self.secret}\n"
        host.env["AWS_SHARED_CREDENTIALS_FILE"] = host.write("/etc/chronik-agent/aws", profile, 0o600)
        host.env |= {"AWS_CA_BUNDLE": self.ca, "AWS_EC2_METADATA_DISABLED": "true"}
        return host


@contextmanager
def etcd_with_store(new_cluster, kind, disk=None):
    """Yields a cluster without hosts, and an empty store of the kind "directory", "moto" or "seaweedfs".

    SeaweedFS keeps its data in memory, unless `disk` names a directory.
    """
    require_backup()
    if kind == "seaweedfs":
        if SEAWEEDFS.unavailable:
            pytest.skip(f"NOT TESTED: SeaweedFS: {SEAWEEDFS.unavailable}")
        SEAWEEDFS.install()
    cluster = new_cluster("etcd")
    if kind == "directory":
        yield cluster, Directory(cluster)
    elif kind == "moto":
        with serve_aws() as aws:
            yield cluster, Moto(aws)
    else:
        host = Host(cluster, 60)
        try:
            if disk:
                host.check(f"mkdir {disk}/seaweedfs && mount --bind {disk}/seaweedfs /var/lib")
            yield cluster, Seaweed(host)
        finally:
            host.destroy()
