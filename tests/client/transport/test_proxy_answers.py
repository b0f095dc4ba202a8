"""Checks that a proxy's answer is not taken for a broker's verdict."""

from __future__ import annotations

import grpc
import pytest

from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.failures import from_rpc, is_from_broker, rpc_failure
from holdfast.errors import UnavailableError


# The texts are what gRPC reported for answers of nginx 1.22.
@pytest.mark.parametrize(
    ("code", "details", "told"),
    [
        ("UNKNOWN", "Stream removed (Data frame with END_STREAM flag received)", "an error page"),
        ("UNKNOWN", "Received http2 header with status: 500", "HTTP status 500"),
        ("UNKNOWN", "Received http2 header with status: 413", "client_max_body_size"),
        ("UNAVAILABLE", "Received http2 header with status: 502", "HTTP status 502"),
        ("UNIMPLEMENTED", "Received http2 header with status: 404", "HTTP status 404"),
        ("PERMISSION_DENIED", "Received http2 header with status: 403", "HTTP status 403"),
        ("UNAUTHENTICATED", "Received http2 header with status: 401", "HTTP status 401"),
        ("INTERNAL", "Internal error from Core", "client_max_body_size"),
        ("UNIMPLEMENTED", "", "no route"),
    ],
)
def test_an_answer_of_a_proxy_is_retriable_and_names_the_proxy(code, details, told):
    failure = grpc.aio.AioRpcError(grpc.StatusCode[code], grpc.aio.Metadata(), grpc.aio.Metadata(), details)
    error = from_rpc(failure, "front:443", may_be_proxy=True)
    assert type(error) is UnavailableError
    assert "proxy" in error.message
    assert told in error.message
    # The request may have reached a broker all the same.
    assert not is_from_broker(failure)


@pytest.mark.parametrize("discover", [True, False])
async def test_a_broken_stream_brings_advice_about_nginx_only_behind_a_proxy(discover):
    connection = Connection("front:443", ClientOptions(discover=discover))
    failure = rpc_failure("Internal error from Core", grpc.StatusCode.INTERNAL)
    error = await connection._endpoint("front:443").explain(failure)
    await connection.close()
    assert (error.retriable, "nginx" in error.message) == (True, not discover)
