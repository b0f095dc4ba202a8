"""The address that the audit trail records for a caller."""

import pytest

from holdfast.rpc.access.addresses import note_address
from holdfast.rpc.access.identify import Identifier, passed_on
from holdfast.rpc.node.caller import CALLER, NOBODY, Caller
from holdfast.rpc.settings import Tls

from .kit import AUTHORITY, called


async def address_of(context, peer, cert=""):
    context.peer = lambda: peer
    identifier = Identifier(Tls(cert=cert), lambda: ("n1", "n2"), None, None)
    CALLER.set(await identifier.identify(context))
    note_address(context, Tls(cert=cert))
    return CALLER.get().address


@pytest.mark.parametrize(
    ("peer", "address"),
    [("ipv4:10.0.0.5:4321", "10.0.0.5"), ("ipv6:%5B::1%5D:4321", "::1"), ("unix:/run/socket", "")],
)
async def test_the_address_is_the_peers_host(peer, address):
    assert await address_of(called(tls=False), peer) == address
    assert NOBODY.address == ""


async def test_a_secure_broker_believes_only_brokers_about_the_first_caller():
    CALLER.set(Caller(address="10.0.0.5"))
    passed = {key.replace("-", "_"): value for key, value in passed_on("n2")}
    peer = "ipv4:10.0.0.2:1"
    assert await address_of(called(tls=False, **passed), peer) == "10.0.0.5"
    assert await address_of(called(AUTHORITY.issue_broker("n2").cert, **passed), peer, "c") == "10.0.0.5"
    assert await address_of(called(AUTHORITY.issue_client("shop").cert, **passed), peer, "c") == "10.0.0.2"
    assert await address_of(called(tls=False, **passed), peer, "c") == "10.0.0.2"
