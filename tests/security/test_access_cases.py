"""What a caller has to be allowed, and what it is told, in cases that are seldom met."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from holdfast.cluster.commands import encode_op
from holdfast.errors import UnauthenticatedError
from holdfast.rpc.access.consuming import to_consume
from holdfast.rpc.access.identify import Identifier, passed_on
from holdfast.rpc.access.policy import WRITE_TRAIL
from holdfast.rpc.access.tokens import TokenBook
from holdfast.rpc.node.caller import CALLER, Caller, Port
from holdfast.rpc.services.admin.access import AccessService
from holdfast.rpc.settings import Auth, Tls
from holdfast.storage import groups
from holdfast.v1 import access_pb2, bus_pb2, log_pb2
from tests.support.rpc_fakes import make_engine, make_node

from .kit import AUTHORITY, Clock, called, change


async def test_brokers_need_no_common_name() -> None:
    engine = make_engine()
    book = TokenBook(engine.store, engine.bridge, Clock(), offline_s=30)
    identify = Identifier(Tls(), lambda: ("n1", "n2"), book, None).identify
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    now = datetime.now(UTC)
    validity = now - timedelta(hours=1), now + timedelta(days=1)
    broker = AUTHORITY._issue(x509.Name([]), [x509.DNSName("n2")], usages, validity).cert
    CALLER.set(Caller("billing", "token", Port.TLS))
    passed = {key.replace("-", "_"): value for key, value in passed_on("n2")}
    assert await identify(called(broker, **passed)) == CALLER.get()
    assert await identify(called(broker)) == Caller(port=Port.CERTIFICATE)  # may ask for the status, say
    client = AUTHORITY._issue(x509.Name([]), [x509.DNSName("n2")], usages[1:], validity).cert
    with pytest.raises(UnauthenticatedError, match="common name '' is empty"):
        await identify(called(client, **passed))
    book.close()


async def test_a_member_that_redefines_an_implicit_group_needs_the_dead_letter_topic() -> None:
    engine = make_engine()
    op = log_pb2.Op()
    op.put_group.group, op.put_group.implicit = "g", True
    op.put_group.definition.topics.append("t")
    await engine.bridge.submit(encode_op(op), 5)
    wanted = bus_pb2.GroupDefinition(topics=["t"], dead_letter_topic="holdfast.audit")
    with engine.store.read() as reader:
        assert groups.exists(reader, "g")
        assert WRITE_TRAIL in to_consume(reader, "g", (), wanted)


async def test_access_checks_agree_with_actual_refusals() -> None:
    engine = make_engine()
    node = make_node(engine, auth=Auth(required=True, admins="root"))
    service = AccessService(node)
    CALLER.set(Caller("root", "certificate"))
    publish = access_pb2.ACTION_PUBLISH
    await change(engine, allow=[access_pb2.Grant(identity="shop", action=publish, pattern="*")])

    async def check(identity: str, action: access_pb2.Action, resource: str) -> bool:
        request = access_pb2.CheckAccessRequest(identity=identity, action=action, resource=resource)
        return (await service.check(request, 5)).allowed

    assert not await check("root", publish, "holdfast.audit")
    assert await check("shop", publish, "*")
    assert not await check("shop", access_pb2.ACTION_MANAGE, "*")
