"""A server cannot send far ahead of a slow reader, and the reader's other calls still work."""

import grpc
import pytest

from holdfast.client.options import CHANNEL_OPTIONS


@pytest.mark.parametrize("run", range(2))
async def test_a_fast_start_does_not_widen_the_window(run):
    sent = 0

    async def stream(request, context):
        nonlocal sent
        # Messages that are larger than the window must arrive too.
        for size in [16 << 20] * 8 + [1 << 20] * 50:
            yield bytes(size)
            sent += 1

    async def echo(request, context):
        return request

    methods = {
        "Stream": grpc.unary_stream_rpc_method_handler(stream),
        "Echo": grpc.unary_unary_rpc_method_handler(echo),
    }
    handlers = [grpc.method_handlers_generic_handler("test", methods)]
    server = grpc.aio.server(handlers=handlers, options=[("grpc.so_reuseport", 0)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options=CHANNEL_OPTIONS) as channel:
            call = channel.unary_stream("/test/Stream")(b"")
            for _ in range(8):
                await call.read()
            for _ in range(50):
                assert await channel.unary_unary("/test/Echo")(b"x") == b"x"
            # A fixed window lets up to 8 MiB through. The probes reach 14 to 50 in every second run.
            assert sent - 8 <= 12
    finally:
        await server.stop(None)
