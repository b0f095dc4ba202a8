"""Makes the calls of an administrator at a secure broker."""

from __future__ import annotations

from typing import Any

import grpc
import pytest

from holdfast.common import tokens
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.v1 import (
    access_pb2,
    access_pb2_grpc,
    bus_pb2,
    groups_pb2,
    groups_pb2_grpc,
)
from tests.support.access_kit import ACTIONS
from tests.support.brokers import error_of
from tests.support.secure import AUTHORITY, client

ADMIN = AUTHORITY.issue_client("admin")
AUTH = {"required": True, "admins": "admin"}


def grant(identity: str, action: str, pattern: str) -> access_pb2.Grant:
    return access_pb2.Grant(identity=identity, action=ACTIONS[action], pattern=pattern)


class Admin:
    """An administrator at one broker."""

    def __init__(self, broker: Broker) -> None:
        self.client = client(broker, Port.CERTIFICATE, ADMIN)
        self.access = access_pb2_grpc.AccessStub(self.client.channel)

    async def allow(self, *words: str) -> None:
        grants = [grant(*each.split()) for each in words]
        await self.access.Allow(access_pb2.AllowRequest(grants=grants), timeout=10)

    async def disallow(self, *words: str) -> None:
        grants = [grant(*each.split()) for each in words]
        await self.access.Disallow(access_pb2.DisallowRequest(grants=grants), timeout=10)

    async def token(self, identity: str, **more: Any) -> str:
        text = tokens.make()
        made = tokens.parse(text)
        assert made is not None
        request = access_pb2.AddTokenRequest(
            id=made.id, secret_hash=made.secret_hash, identity=identity, **more
        )
        await self.access.AddToken(request, timeout=10)
        return text

    async def revoke(self, text: str) -> None:
        await self.access.RevokeToken(access_pb2.RevokeTokenRequest(id=text.split("_")[1]), timeout=10)


async def refused(call: Any) -> tuple[str, str]:
    """Code and text with which a call ends."""
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await _end(call)
    error_of(caught.value)
    return caught.value.code().name, caught.value.details() or ""


async def _end(call: Any) -> None:
    if not hasattr(call, "read"):
        await call
        return
    while await call.read() is not grpc.aio.EOF:
        pass


async def make_groups(admin: Admin) -> None:
    await admin.client.create_topic()
    for name in ("g", "r"):
        request = groups_pb2.PutGroupRequest(name=name, definition=bus_pb2.GroupDefinition(topics=["t"]))
        await groups_pb2_grpc.GroupsStub(admin.client.channel).PutGroup(request, timeout=10)
