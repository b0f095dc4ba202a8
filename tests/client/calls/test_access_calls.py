"""What the client asks of brokers about grants and tokens."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from google.protobuf.message import Message

from holdfast.client.calls.access import AccessCalls
from holdfast.client.model.access import Grant, TokenInfo
from holdfast.client.transport.effects import REAL
from holdfast.common import tokens
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import access_pb2


class Asked(AccessCalls):
    """Gives every call the same answer; keeps what was asked."""

    _effects = REAL

    def __init__(self, answer: Message) -> None:
        self.answer = answer
        self.requests: list[Any] = []

    @property
    def _connected(self) -> Any:
        return self

    async def call(self, _method: object, request: Message, _timeout: float | None) -> Message:
        self.requests.append(request)
        return self.answer


async def test_grants_are_converted_to_and_from_the_wire() -> None:
    wire = access_pb2.Grant(identity="billing", action=access_pb2.ACTION_CONSUME, pattern="orders.*")
    bus = Asked(access_pb2.ListGrantsResponse(grants=[wire]))
    await bus.allow("billing", "consume", "orders.*")
    await bus.disallow("billing", "consume", "orders.*")
    assert [list(request.grants) for request in bus.requests] == [[wire], [wire]]
    assert await bus.grants("billing") == [Grant("billing", "consume", "orders.*")]


async def test_a_check_without_a_grant() -> None:
    bus = Asked(access_pb2.CheckAccessResponse(identity="ada", explanation="no"))
    found = await bus.check_access("ada", "manage", "*")
    assert (found.identity, found.allowed, found.by) == ("ada", False, None)
    assert (await bus.check_access()).identity == "ada"
    assert bus.requests[1] == access_pb2.CheckAccessRequest()
    with pytest.raises(InvalidArgumentError):
        await bus.check_access("ada", "manage")


async def test_the_secret_of_a_token_is_not_sent_to_the_broker() -> None:
    bus = Asked(access_pb2.AddTokenResponse())
    before = datetime.now(UTC)
    token = await bus.create_token("billing", expires=timedelta(days=90), note="invoices")
    (request,) = bus.requests
    assert tokens.parse(token) == (request.id, request.secret_hash)
    assert token.split("_", 2)[2].encode() not in request.SerializeToString()
    assert 0 <= request.expires_at_us / 1e6 - (before + timedelta(days=90)).timestamp() < 60
    assert (request.identity, request.note) == ("billing", "invoices")


async def test_tokens_that_never_end() -> None:
    listed = access_pb2.Token(id="a" * 12, identity="billing", created_at_us=0)
    bus = Asked(access_pb2.ListTokensResponse(tokens=[listed]))
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    assert await bus.tokens() == [TokenInfo("a" * 12, "billing", epoch, None, "")]


@pytest.mark.parametrize(
    "arguments",
    [("", "publish", "a"), ("a,b", "publish", "a"), ("a", "read", "a"), ("a", "publish", " ")],
)
async def test_grants_that_make_no_sense(arguments: tuple[Any, Any, Any]) -> None:
    bus = Asked(access_pb2.AllowResponse())
    with pytest.raises(InvalidArgumentError):
        await bus.allow(*arguments)
    assert not bus.requests


@pytest.mark.parametrize(
    ("identity", "expires"),
    [
        ("anonymous", None),
        (" a", None),
        ("a", timedelta()),
        ("a", datetime(2020, 1, 1, tzinfo=UTC)),
        ("a", datetime(2999, 1, 1)),
    ],
)
async def test_tokens_that_make_no_sense(identity: str, expires: Any) -> None:
    bus = Asked(access_pb2.AddTokenResponse())
    with pytest.raises(InvalidArgumentError):
        await bus.create_token(identity, expires=expires)
    assert not bus.requests
