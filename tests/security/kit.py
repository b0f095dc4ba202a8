"""Calls the services of an engine that checks permissions."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from holdfast.certificates import Authority
from holdfast.cluster.commands import encode_op
from holdfast.v1 import log_pb2
from tests.support.rpc_fakes import FakeEngine

AUTHORITY = Authority.create()


class Clock:
    def __init__(self) -> None:
        self.now = 1_000.0

    def monotonic(self) -> float:
        return self.now

    def wall_us(self) -> int:
        return int(self.now * 1_000_000)


def called(pem: bytes | None = None, *, tls: bool = True, **metadata: str) -> Any:
    """The context of a call."""
    facts: dict[str, list[bytes]] = {"transport_security_type": [b"ssl" if tls else b"insecure"]}
    if pem is not None:
        facts["x509_pem_cert"] = [pem]
    pairs = tuple((key.replace("_", "-"), value) for key, value in metadata.items())
    return SimpleNamespace(auth_context=lambda: facts, invocation_metadata=lambda: pairs)


async def change(engine: FakeEngine, **fields: Any) -> None:
    op = log_pb2.Op(change_access=log_pb2.ChangeAccessOp(**fields))
    result, _ = await engine.bridge.submit(encode_op(op), 5)
    assert not result.HasField("error")
