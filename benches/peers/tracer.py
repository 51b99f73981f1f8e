"""Runs a program and writes down each function when it is first entered; SIGUSR1 begins the list anew. For x86-64.

    tracer.py LIST PROGRAM ARGUMENT…

Each function has a breakpoint that is taken out once it is hit, so that the program soon runs at its own speed. A sampling profiler would
miss what runs once, and the agent crashes under valgrind 3.19.
"""
import ctypes
import os
import signal
import subprocess
import sys

# From sys/ptrace.h, sys/reg.h and sys/wait.h.
TRACEME, PEEKUSER, POKEUSER, CONT, SETOPTIONS = 0, 3, 6, 7, 0x4200
TRACECLONE, EXITKILL = 1 << 3, 1 << 20
RIP = 16 * 8
WALL = 0x40000000
BREAKPOINT = b"\xcc"

ptrace = ctypes.CDLL(None).ptrace
ptrace.argtypes, ptrace.restype = [ctypes.c_long] * 4, ctypes.c_long


def functions(program):
    """{offset: symbol} of the functions that were written in Rust."""
    lines = subprocess.run(["nm", "--defined-only", program], capture_output=True, text=True, check=True).stdout.splitlines()
    return {int(at, 16): name for at, kind, name in map(str.split, lines) if kind in "tT" and name.startswith(("_ZN", "_R"))}


def trace(entered, argv):
    names = functions(argv[0])
    if not (pid := os.fork()):
        ptrace(TRACEME, 0, 0, 0)
        os.execv(argv[0], argv)
    os.waitpid(pid, 0)
    ptrace(SETOPTIONS, pid, 0, TRACECLONE | EXITKILL)
    with open(f"/proc/{pid}/maps") as maps:
        base = int(maps.read().split("-")[0], 16)
    memory = os.open(f"/proc/{pid}/mem", os.O_RDWR)
    first_bytes = {at: os.pread(memory, 1, base + at) for at in names}

    def begin(*_):
        os.ftruncate(entered, 0)
        for at in names:
            os.pwrite(memory, BREAKPOINT, base + at)
    begin()
    signal.signal(signal.SIGUSR1, begin)
    ptrace(CONT, pid, 0, 0)
    while True:
        thread, status = os.waitpid(-1, WALL)
        if os.WIFSTOPPED(status) and status >> 8 == signal.SIGTRAP:
            at = ptrace(PEEKUSER, thread, RIP, 0) - len(BREAKPOINT) - base
            os.pwrite(memory, first_bytes[at], base + at)
            ptrace(POKEUSER, thread, RIP, base + at)
            os.write(entered, f"{names[at]}\n".encode())
        ptrace(CONT, thread, 0, 0)


if __name__ == "__main__":
    trace(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND), sys.argv[2:])
