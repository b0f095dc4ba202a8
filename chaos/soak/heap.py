"""Measures the heap that a process uses, and tells it to another process.

The resident size of a process cannot show a slow leak. It includes the freed memory that the allocator keeps,
which grows for hours as the heap fragments.
"""

from __future__ import annotations

import gc
import socket
import sys
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from holdfast.rpc.process import malloc

#: A broker of the soak tells its heap at the loopback port that this variable names.
PORT_VARIABLE = "HOLDFAST_CHAOS_HEAP_PORT"


@dataclass(frozen=True, slots=True)
class Heap:
    """Holds what a process has allocated and not freed.

    Attributes:
        used: the bytes from malloc, which serves gRPC, protobuf, and Python's objects above 512 bytes.
        blocks: the number of Python's allocations. Small objects show only here, because Python keeps them
            outside malloc's heap.
    """

    used: int
    blocks: int


def measure() -> Heap:
    """Collect this process's garbage, and return the heap that remains.

    Raises:
        OSError: the C library is not glibc 2.33 or later.
    """
    # Old reference cycles otherwise stay for minutes, and would look like a leak.
    gc.collect()
    return Heap(malloc.used_bytes(), sys.getallocatedblocks())


def answer(listener: socket.socket) -> None:
    """Send this process's heap to each caller, for ever."""
    while True:
        # A caller that has given up must not end the answers to later ones.
        with suppress(ConnectionError), listener.accept()[0] as caller:
            caller.sendall(msgspec.json.encode(measure()))


def ask(port: int, timeout: float) -> Heap:
    """Return the heap of the process that answers at a loopback port.

    Raises:
        OSError: no process answers.
    """
    with socket.create_connection(("127.0.0.1", port), timeout) as peer, peer.makefile("rb") as stream:
        if not (reply := stream.read()):
            raise ConnectionResetError(f"the process at port {port} has ended before its answer")
    return msgspec.json.decode(reply, type=Heap)
