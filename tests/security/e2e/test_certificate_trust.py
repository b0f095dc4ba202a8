"""Certificates work or are refused at the start, and stop working on open connections when they should."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

import holdfast
from holdfast.certificates import Issued, files
from holdfast.certificates.authority import to_pem
from holdfast.certificates.chains import trusted_until
from holdfast.errors import ConfigurationError
from holdfast.rpc.node.caller import Port
from holdfast.rpc.node.certificates import Certificates, PeerCertificate
from holdfast.rpc.settings import make
from holdfast.v1 import bus_pb2, topics_pb2
from tests.support.secure import AUTHORITY, client, single, three, tls

from .access_calls import AUTH, Admin, make_groups, refused

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

NOW = datetime.now(UTC).replace(microsecond=0)
DAY = timedelta(days=1)
CLIENT = [ExtendedKeyUsageOID.CLIENT_AUTH]
BROKER = [ExtendedKeyUsageOID.SERVER_AUTH, *CLIENT]


class Signed(NamedTuple):
    cert: x509.Certificate
    key: object

    @property
    def pem(self):
        return self.cert.public_bytes(serialization.Encoding.PEM)

    def issued(self, ca, *chain):
        return Issued(b"".join(each.pem for each in (self, *chain)), to_pem(self.key), ca)


def sign(name, by=None, usages=(), *, key=None, days=90):
    """Make a certificate as another authority would; one without usages is an authority's."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer, signer = (by.cert.subject, by.key) if by else (subject, key)
    made = x509.CertificateBuilder(
        issuer, subject, key.public_key(), x509.random_serial_number(), NOW - 9 * DAY, NOW + days * DAY
    ).add_extension(x509.BasicConstraints(not usages, None), critical=True)
    if usages:
        hosts = x509.SubjectAlternativeName([x509.DNSName(name), x509.IPAddress(ip_address("127.0.0.1"))])
        made = made.add_extension(x509.ExtendedKeyUsage(usages), False).add_extension(hosts, False)
    return Signed(made.sign(signer, hashes.SHA256()), key)


ROOT = sign("root", days=900)
ISSUING = sign("issuing", ROOT, days=30)


@pytest.fixture
def skip_days(monkeypatch):
    """Move the time by which open connections are judged; handshakes keep the real time."""
    fault = PeerCertificate.fault

    def skip(days):
        ahead_us = days * 86_400_000_000
        monkeypatch.setattr(PeerCertificate, "fault", lambda self, ca, now: fault(self, ca, now + ahead_us))

    return skip


def test_trust_ends_with_the_first_certificate_of_the_chain_that_ends():
    leaf = sign("shop", ISSUING, CLIENT).cert
    assert trusted_until([leaf, ISSUING.cert], [ROOT.cert]) == NOW + 30 * DAY
    assert trusted_until([leaf], [ISSUING.cert]) == NOW + 30 * DAY
    assert trusted_until([leaf], [ROOT.cert]) is None
    renewed = sign("issuing", ROOT, key=ISSUING.key, days=400)
    assert trusted_until([leaf, ISSUING.cert, renewed.cert], [ROOT.cert]) == NOW + 90 * DAY


def test_a_client_cannot_vouch_for_a_removed_authority():
    removed, shop = sign("removed"), sign("shop", ROOT, CLIENT)
    admin, vouched = sign("admin", removed, CLIENT), sign("removed", shop, key=removed.key)
    assert trusted_until([admin.cert, removed.cert, vouched.cert, shop.cert], [ROOT.cert]) is None


@pytest.mark.parametrize("end", ["expired", "intermediate expired", "distrusted"])
async def test_a_certificate_stops_working_on_an_open_connection(tmp_path, skip_days, end):
    shown = sign("admin", ISSUING, CLIENT, days=2 if end == "expired" else 90).issued(b"", ISSUING)
    own = AUTHORITY.issue_broker("n1")
    settings = tls(tmp_path / "both", Issued(own.cert, own.key, AUTHORITY.cert + ROOT.pem))
    async with single(tmp_path, auth=AUTH, tls=settings) as broker:
        other, caller = Admin(broker), client(broker, Port.CERTIFICATE, shown)
        await caller.create_topic()
        reading = caller.bus.Replay(bus_pb2.ReplayRequest(topic="t", follow=True), timeout=30)
        await reading.read()
        if end == "distrusted":
            files.replace(tmp_path / "both" / "ca.crt", AUTHORITY.cert)
        else:
            skip_days(3 if end == "expired" else 31)
        why = "no longer in tls.ca" if end == "distrusted" else "expired at"
        code, words = await refused(reading)
        assert (code, why in words) == ("UNAUTHENTICATED", True)
        assert await refused(caller.topics.CreateTopic(topics_pb2.CreateTopicRequest(name="u"))) == (
            code,
            words,
        )
        await other.client.create_topic("others-go-on")
        for each in (other.client, caller):
            await each.close()


async def test_a_forwarded_call_can_be_retried_when_the_brokers_old_certificate_expires(tmp_path, skip_days):
    async with single(tmp_path, auth=AUTH) as broker:
        admin = Admin(broker)
        await make_groups(admin)
        forwarder = client(broker, Port.CERTIFICATE, AUTHORITY.issue_broker("n1", ends=NOW + DAY))
        metadata = (("holdfast-forwarded-by", "n1"), ("holdfast-caller", "admin"))
        reading = forwarder.bus.Replay(
            bus_pb2.ReplayRequest(topic="t", follow=True), metadata=metadata, timeout=30
        )
        await reading.read()
        skip_days(2)
        assert (await refused(reading))[0] == "UNAVAILABLE"
        for each in (admin.client, forwarder):
            await each.close()


async def test_an_intermediate_authority_counts_without_its_root(tmp_path):
    def issue(node):
        return sign(node, ISSUING, BROKER).issued(ISSUING.pem)

    async with asyncio.timeout(30), three(tmp_path, issue=issue) as brokers:
        address = brokers[0].address_of(Port.CERTIFICATE)
        own = tls(tmp_path / "shop", sign("shop", ISSUING, CLIENT).issued(ISSUING.pem))
        async with holdfast.connect(address, **own) as bus:
            await bus.create_topic("t")
        sibling = sign("sibling", ROOT)
        foreign = tls(tmp_path / "foreign", sign("shop", sibling, CLIENT).issued(ISSUING.pem, sibling, ROOT))
        with pytest.raises(holdfast.HoldfastError, match="does not accept the client's certificate"):
            await holdfast.connect(address, connect_timeout=5, **foreign).start()


@pytest.mark.parametrize(
    ("make_key", "kind"),
    [
        (ed25519.Ed25519PrivateKey.generate, "Ed25519"),
        (lambda: ec.generate_private_key(ec.SECP521R1()), "ECDSA P-521"),
        (lambda: ec.generate_private_key(ec.SECP256K1()), "ECDSA secp256k1"),
    ],
)
async def test_keys_that_grpc_cannot_use_are_refused_by_brokers_and_clients(tmp_path, make_key, kind):
    own = tls(tmp_path / "n1", sign("n1", ROOT, BROKER, key=make_key()).issued(ROOT.pem))
    with pytest.raises(ConfigurationError, match=f"its key is {kind}, which gRPC cannot use"):
        Certificates.of(make(tls=own))
    async with single(tmp_path) as broker:
        with pytest.raises(ConfigurationError, match=f"its key is {kind}, which gRPC cannot use"):
            await holdfast.connect(broker.address_of(Port.CERTIFICATE), **own).start()


def test_a_short_key_and_an_expired_intermediate_are_refused_at_the_start(tmp_path):
    short = sign("n1", ROOT, BROKER, key=rsa.generate_private_key(65537, 1024))
    with pytest.raises(ConfigurationError, match="its RSA key has 1024 bits"):
        Certificates.of(make(tls=tls(tmp_path / "short", short.issued(ROOT.pem))))
    expired = sign("issuing", ROOT, days=-1)
    with pytest.raises(ConfigurationError, match=r"an intermediate authority .* has expired"):
        Certificates.of(
            make(tls=tls(tmp_path / "old", sign("n1", expired, BROKER).issued(ROOT.pem, expired)))
        )
