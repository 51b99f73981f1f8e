"""Measures the CPU time that a request costs a server, and that of a whole command."""

import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from usage import cpu_seconds

now = time.monotonic
Action = Callable[[], object]

ROUNDS = 5
# A round repeats a request for this long, so that a peer's garbage collection is counted too.
ROUND_S = 0.02
COMMAND_ROUNDS = 15
# A slow case ends with the round that exceeds this.
CASE_S = 1.5
# The kernel updates a process's clock when its threads go to sleep.
CLOCK_LAG_S = 0.003


@dataclass(frozen=True)
class Command:
    words: list[str]
    environment: Mapping[str, str] | None = None
    exit_codes: tuple[int, ...] = (0,)

    def run(self) -> tuple[float, str]:
        """Returns the milliseconds of CPU time, including those of its children, and the output."""
        with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
            process = subprocess.Popen(
                self.words, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, env=self.environment
            )
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            output.seek(0)
            errors.seek(0)

            if process.returncode not in self.exit_codes:
                message = f"`{' '.join(self.words)[:200]}` has exit code {process.returncode}: {errors.read(300)}"
                raise RuntimeError(message)
            return (usage.ru_utime + usage.ru_stime) * 1000, output.read()

    def cpu_ms(self) -> float:
        return self.run()[0]


def cpu_ms(pid: int, action: Action) -> float:
    """Returns the CPU time that a process uses during `action`."""
    before = cpu_seconds(pid)
    action()
    time.sleep(CLOCK_LAG_S)
    return (cpu_seconds(pid) - before) * 1000


def idle_millicores(pid: int) -> float:
    return cpu_ms(pid, lambda: time.sleep(1))


def request_cpu_ms(pid: int, request: Action) -> float:
    """Repeats a request for one round, and returns the server's mean CPU time."""
    count = 0

    def repeat() -> None:
        nonlocal count
        end = now() + ROUND_S
        while count == 0 or now() < end:
            request()
            count += 1

    return cpu_ms(pid, repeat) / count


def wall_ms(action: Action) -> float:
    began = now()
    action()
    return (now() - began) * 1000


def medians(samplers: Mapping[str, Callable[[], float]], rounds: int = ROUNDS) -> dict[str, float]:
    """Takes the samples in turns, because a machine's speed drifts."""
    samples: dict[str, list[float]] = {name: [] for name in samplers}
    end = now() + CASE_S
    for _ in range(rounds):
        for name, sampler in samplers.items():
            samples[name].append(sampler())
        if now() > end:
            break
    return {name: statistics.median(values) for name, values in samples.items()}
