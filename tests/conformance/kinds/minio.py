"""MinIO through the script in examples/minio, with boto3 as the client."""

import json
import os

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from kinds.example import Example

USER, PASSWORD, BUCKET = "tester", "only-for-tests", "numbers"


class Server(Example):
    data_dir = "/var/lib/minio"
    errors = (AssertionError, OSError, BotoCoreError, ClientError)

    def provision(self, host):
        # MINIO_CI_CD keeps each server from reserving a gigabyte of buffers.
        host.env |= {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD}
        host.env |= {"MINIO_CI_CD": "on", "MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}

    def connect(self, host):
        config = Config(proxies={}, connect_timeout=2, read_timeout=10, retries={"total_max_attempts": 1})
        session = boto3.Session(USER, PASSWORD, region_name="us-east-1")
        return session.client("s3", endpoint_url=f"http://{host.ip}:9000", config=config)

    def initialize(self):
        with self.connection(self.running_host()) as s3:
            if not s3.list_buckets()["Buckets"]:
                s3.create_bucket(Bucket=BUCKET)

    def write(self, host, number):
        with self.connection(host) as s3:
            s3.put_object(Bucket=BUCKET, Key=str(number), Body=str(number).encode())

    def read(self, host):
        """Reads each object, because MinIO can list objects that it cannot read."""
        with self.connection(host) as s3:
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
            keys = [it["Key"] for page in pages for it in page.get("Contents", [])]
            return {int(s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()) for key in keys}

    def identity(self, host):
        with self.connection(host) as s3:
            s3.list_buckets()
        return json.loads(host.path(f"{self.data_dir}/data/drive/.minio.sys/format.json").read_text())["id"]

    def check_members(self, hosts, written):
        # With a host missing, nothing can be healed.
        if len(hosts) < self.cluster.size:
            return

        for host in hosts:
            host.check("curl -fsS -m 10 'localhost:9000/minio/health/cluster?maintenance=true'")
        for host in hosts:
            bucket = host.path(f"{self.data_dir}/data/drive/{BUCKET}")
            missing = sorted(it for it in written if not os.path.exists(f"{bucket}/{it}/xl.meta"))
            assert not missing, f"the drive of {host} lacks {missing}"
