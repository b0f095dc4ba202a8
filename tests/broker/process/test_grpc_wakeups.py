"""A burst of gRPC events leaves no wake-ups behind, which would block gRPC's polling thread."""

import subprocess
import sys

#: This program starts 400 calls without letting its loop run, and counts the reads of grpcio's socket.
PROGRAM = """
import asyncio, grpc
from holdfast.rpc.process import grpc_wakeups

sizes, stock = [], grpc_wakeups.DrainingSocket.recv
grpc_wakeups.DrainingSocket.recv = lambda *given: sizes.append(len(data := stock(*given))) or data
grpc_wakeups.drain_at_each_read()

async def main():
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        calls = [channel.unary_unary("/test.Nobody/Serves")(b"") for _ in range(400)]
        assert {await call.code() for call in calls} == {grpc.StatusCode.UNIMPLEMENTED}
    await server.stop(None)

asyncio.run(main())
print(sum(sizes), max(sizes))
"""


def test_grpc_reads_its_wakeups_from_the_draining_socket():
    """Fail when grpcio no longer makes its socket through the global that ``grpc_wakeups`` replaces."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    events, most_at_once = map(int, done.stdout.split())
    assert events >= 400
    assert most_at_once > 1
