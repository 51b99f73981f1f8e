"""The seats scenario: how long `chronik-agent peers` waits in a new cluster, and on a replacement."""

import contextlib
import json
import random
import subprocess
import time
from pathlib import Path
from typing import Any

from agents import ChronikAdapter
from cluster import Cluster
from scenarios import Bench, log

now = time.monotonic

FOUNDERS = range(3)
REPLACEMENT = 3
# The longest time between two starts.
MAX_GAP_S = 1.5
# Time for the agents to learn that every seat has data.
SETTLE_S = 5
TIMEOUT_S = 60
POLL_S = 0.005


class DefaultAdapter(ChronikAdapter):
    """Ours with the flags of the README. The hosts share a host name and a disk, so they need two more."""

    def argv(self, node: str, _ip: str, seeds: list[str], data: str) -> list[str]:
        own = [f"--node-name={node}", f"--state-dir={data}"]
        # A host can leave only while another copy passes a check. The gossip port stands in for a server's.
        check = ["--endpoint=server=:7946", "--endpoint-check=server=tcp copy=true"]
        return [self.bin, f"--retry-join={','.join(seeds)}", "--bootstrap-expect=3", *own, *check]


class SeatBench:
    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.adapter = DefaultAdapter(bench.opt)

    def seats(self) -> None:
        noise = self.bench.noise()
        runs = []
        for _ in range(self.bench.opt.reps_seats):
            with Cluster(self.adapter, len(FOUNDERS) + 1) as cluster, contextlib.ExitStack() as stack:
                runs.append(SeatRun(cluster, stack).measure())
            log("seats", runs[-1])
        self.bench.emit("seats", len(FOUNDERS), noise, reps=runs)


class SeatRun:
    """One cluster. Each host starts its agent and, at once, the command."""

    def __init__(self, cluster: Cluster, stack: contextlib.ExitStack) -> None:
        self.cluster = cluster
        self.stack = stack
        self.commands: dict[int, subprocess.Popen] = {}

    def measure(self) -> dict[str, float]:
        founders = random.sample(FOUNDERS, len(FOUNDERS))
        for host in founders:
            time.sleep(random.uniform(0, MAX_GAP_S))
            last_start = self._start(host, founders)
        answers = self._answers(founders)
        founded_s = now() - last_start

        leaver = next(host for host in founders if not answers[host]["create"])
        time.sleep(SETTLE_S)
        with self.cluster.net.inside(self.cluster.net.ns[leaver]):
            words = [self.cluster.ad.bin, "leave", "--for-good"]
            subprocess.run(words, stdout=subprocess.DEVNULL, check=True, timeout=TIMEOUT_S)

        started = self._start(REPLACEMENT, [host for host in founders if host != leaver] + [REPLACEMENT])
        self._answers([REPLACEMENT])
        return {"founded_s": round(founded_s, 3), "replaced_s": round(now() - started, 3)}

    def _start(self, host: int, seeds: list[int]) -> float:
        data = self._data_dir(host)
        data.mkdir()
        started = self.cluster.start(host, [self.cluster.net.ip(seed) for seed in sorted(seeds)])

        words = [self.cluster.ad.bin, "peers", f"--data-dir={data}", f"--timeout={TIMEOUT_S}s"]
        with (
            self.cluster.net.inside(self.cluster.net.ns[host]),
            data.with_suffix(".json").open("w") as output,
            Path(self.cluster.logfile(host)).open("a") as log_file,
        ):
            self.commands[host] = self.stack.enter_context(subprocess.Popen(words, stdout=output, stderr=log_file))
        self.stack.callback(self.commands[host].kill)
        return started

    def _answers(self, hosts: list[int]) -> dict[int, Any]:
        """Waits for the commands. Like a server, each host writes data as soon as its command has ended."""
        answers: dict[int, Any] = {}
        while len(answers) < len(hosts):
            time.sleep(POLL_S)
            for host in hosts:
                code = self.commands[host].poll()
                if code:
                    message = f"`peers` has exit code {code}; the host's log:\n{self.cluster.tail(host)}"
                    raise RuntimeError(message)
                if code == 0 and host not in answers:
                    answers[host] = json.loads(self._data_dir(host).with_suffix(".json").read_text())
                    (self._data_dir(host) / "data").touch()
        return answers

    def _data_dir(self, host: int) -> Path:
        return Path(self.cluster.dir) / f"data-{host}"
