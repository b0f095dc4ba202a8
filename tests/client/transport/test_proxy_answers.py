"""Checks that a proxy's answer is not taken for a broker's verdict."""

from __future__ import annotations

import grpc
import pytest

from holdfast.client.transport.failures import from_rpc, is_from_broker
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
    error = from_rpc(failure, "front:443")
    assert type(error) is UnavailableError
    assert "proxy" in error.message
    assert told in error.message
    # The request may have reached a broker all the same.
    assert not is_from_broker(failure)
