"""Measures bare gRPC on this machine: what a call and a stream cost before Holdfast does anything.

The server only copies, in a process of its own. The figures depend on how busy and how fast the machine is,
so other rows are read against them.
"""

from __future__ import annotations

import gc
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import uvloop

from holdfast.client.options import CHANNEL_OPTIONS
from holdfast.common.members import Address
from holdfast.rpc.process import server as grpc_server
from holdfast.rpc.process.main import SWITCH_INTERVAL_S
from holdfast.rpc.process.malloc import keep_freed_memory

#: A replay's messages are about this large.
_MESSAGE_BYTES = 256 << 10


async def sequential(calls: int = 500) -> float:
    """Return the median milliseconds of a unary call of 100 B, with gRPC's default settings."""
    async with _channel(tuned=False) as channel:
        call = channel.unary_unary("/echo.Echo/Call")
        seconds = []
        for _ in range(calls):
            started = time.perf_counter()
            await call(b"x" * 100, timeout=20)
            seconds.append(time.perf_counter() - started)
    return statistics.median(seconds) * 1e3


async def stream(megabytes: int) -> float:
    """Return the MB/s of a stream from the server, with the settings that Holdfast uses."""
    async with _channel(tuned=True) as channel:
        messages = channel.unary_stream("/echo.Echo/Stream")(b"%d" % (megabytes * 10**6 // _MESSAGE_BYTES))
        began, received = time.perf_counter(), 0
        async for message in messages:
            received += len(message)
        return received / (time.perf_counter() - began) / 1e6


@asynccontextmanager
async def _channel(*, tuned: bool) -> AsyncIterator[Any]:
    command = [sys.executable, "-m", "benchmarks.echo", *(["--tuned"] if tuned else [])]
    with subprocess.Popen(command, cwd=Path(__file__).parents[1], stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            address = f"127.0.0.1:{int(server.stdout.readline())}"
            async with grpc.aio.insecure_channel(address, CHANNEL_OPTIONS if tuned else ()) as channel:
                await channel.unary_unary("/echo.Echo/Call")(b"x", wait_for_ready=True, timeout=20)
                yield channel
        finally:
            server.kill()


async def _serve(*, tuned: bool) -> None:
    async def answer(request: bytes, context: object) -> bytes:
        return request

    async def send(count: bytes, context: object) -> AsyncIterator[bytes]:
        message = bytes(_MESSAGE_BYTES)
        for _ in range(int(count)):
            yield message

    if tuned:
        sys.setswitchinterval(SWITCH_INTERVAL_S)
        keep_freed_memory()
        gc.freeze()
    server = grpc_server.create() if tuned else grpc.aio.server()
    handlers = {
        "Call": grpc.unary_unary_rpc_method_handler(answer),
        "Stream": grpc.unary_stream_rpc_method_handler(send),
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("echo.Echo", handlers),))
    print(grpc_server.bind(server, Address("127.0.0.1", 0)).port, flush=True)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    uvloop.run(_serve(tuned="--tuned" in sys.argv))
