"""Run a command with a cloud's disk and network: ``python -m benchmarks.handlers.delays COMMAND ...``.

strace delays the return of every fsync. The command gets a network namespace of its own, in which a relay
holds back every packet. The relay replaces ``tc netem``, which the kernels of many virtual machines lack.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import select
import shutil
import socket
import statistics
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn

from benchmarks.harness import Stopwatch

_FSYNC_MICROS = 2000
_ONE_WAY_SECONDS = 0.0005
_TUN = Path("/dev/net/tun")
_CLONE_NEWNET, _TUNSETIFF, _BARE_IP_PACKETS = 0x40000000, 0x400454CA, 0x1001
_ROUTES = """\
link set lo up
link set slow up mtu 65000
route add 127.0.0.1 dev slow src 127.0.0.1 table 7
rule add pref 1 iif lo table 7
rule add pref 2 table local
rule del pref 0
"""
_STRACE = (
    *("strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "-qq", "--output=/dev/null"),
    # strace stops a new thread at every system call until a traced one. Threads begin with the last two.
    "--trace=fsync,fdatasync,set_robust_list,sigaltstack",
    f"--inject=fsync,fdatasync:delay_exit={_FSYNC_MICROS}",
)


def missing() -> list[str]:
    """Return what this machine lacks for the delays."""
    needs = {"root": os.geteuid() == 0, str(_TUN): _TUN.exists()}
    needs |= {program: bool(shutil.which(program)) for program in ("strace", "ip")}
    return [name for name, present in needs.items() if not present]


def round_trip_ms() -> float:
    """Measure the median round trip on loopback, so that a report shows the delay that really applied."""
    seconds = []
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        probe.settimeout(5)
        for _ in range(100):
            watch = Stopwatch()
            probe.sendto(b"x", probe.getsockname())
            probe.recv(1)
            seconds.append(2 * watch.seconds)
    return statistics.median(seconds) * 1e3


def _divert_loopback() -> int:
    """Enter a new network namespace, and return a device that receives all of its packets."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNET):
        raise SystemExit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    device = os.open(_TUN, os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH", b"slow", _BARE_IP_PACKETS))
    for setting in ("route_localnet", "accept_local"):
        Path("/proc/sys/net/ipv4/conf/slow", setting).write_text("1")
    subprocess.run(["ip", "-batch", "-"], input=_ROUTES, text=True, check=True)
    return device


def _relay(device: int, parent: int) -> None:
    """Return each packet to the kernel after the delay, until the parent process ends."""
    held: deque[tuple[float, bytes]] = deque()
    while os.getppid() == parent:
        timeout = max(held[0][0] - time.monotonic(), 0) if held else 0.5
        if select.select([device], [], [], timeout)[0]:
            held.append((time.monotonic() + _ONE_WAY_SECONDS, os.read(device, 65536)))
        while held and held[0][0] <= time.monotonic():
            os.write(device, held.popleft()[1])


def main(command: Sequence[str]) -> NoReturn:
    """Start the relay, and replace this process with the command."""
    device, parent = _divert_loopback(), os.getpid()
    if os.fork():
        os.execvp("strace", [*_STRACE, *command])
    os.setsid()  # After Ctrl-C, the command still needs its network to shut down.
    _relay(device, parent)
    sys.exit()


if __name__ == "__main__":
    main(sys.argv[1:])
