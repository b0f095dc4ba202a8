"""Certificates work where they are used: in TLS between a broker and its callers."""

from __future__ import annotations

import ipaddress
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from holdfast.certificates import Authority
from holdfast.certificates.hosts import to_name
from holdfast.errors import ConfigurationError, FailedPreconditionError, InvalidArgumentError

NOW = datetime.now(UTC)


def shake_hands(server: Path, client: Path, name: str) -> ssl.SSLObject:
    """A handshake in memory, in which each side demands a certificate; the server's end."""
    there = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=server / "ca.crt")
    there.verify_mode = ssl.CERT_REQUIRED
    there.load_cert_chain(server / "tls.crt", server / "tls.key")
    here = ssl.create_default_context(cafile=client / "ca.crt")
    here.verify_flags |= ssl.VERIFY_X509_STRICT
    here.load_cert_chain(client / "tls.crt", client / "tls.key")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        here.wrap_bio(to_client, to_server, server_hostname=name),
        there.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(4):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    assert ends[1].version()
    return ends[1]


def identity(end: ssl.SSLObject) -> str:
    cert = end.getpeercert()
    assert cert
    return dict(pair[0] for pair in cert["subject"])["commonName"]


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority.create()


@pytest.mark.parametrize(
    "name", ["n1", "localhost", "127.0.0.1", "::1", "host1.example.com", "10.0.0.5", "fd00::5"]
)
def test_brokers_and_clients_shake_hands(authority: Authority, tmp_path: Path, name: str) -> None:
    broker = authority.issue_broker("n1", ["host1.example.com", "10.0.0.5", "[fd00::5]"]).write(
        tmp_path / "n1"
    )
    client = authority.issue_client("Ada Löwe/7").write(tmp_path / "ada")
    other = authority.issue_broker("n2").write(tmp_path / "n2")
    assert identity(shake_hands(broker, client, name)) == "Ada Löwe/7"
    assert identity(shake_hands(broker, other, name)) == "n2"


def test_a_client_is_no_broker(authority: Authority, tmp_path: Path) -> None:
    broker = authority.issue_broker("n1").write(tmp_path / "n1")
    client = authority.issue_client("n1").write(tmp_path / "client")
    with pytest.raises(ssl.SSLCertVerificationError, match="purpose"):
        shake_hands(client, broker, "n1")


def test_another_name_authority_or_time_is_refused(authority: Authority, tmp_path: Path) -> None:
    client = authority.issue_client("ada").write(tmp_path / "ada")
    week = timedelta(days=7)
    made = {
        "mismatch": authority.issue_broker("n2"),
        "self-signed": Authority.create().issue_broker("n1"),
        "expired": authority.issue_broker("n1", begins=NOW - 2 * week, ends=NOW - week),
        "not yet valid": authority.issue_broker("n1", begins=NOW + week, ends=NOW + 2 * week),
    }
    for reason, issued in made.items():
        with pytest.raises(ssl.SSLCertVerificationError, match=reason):
            shake_hands(issued.write(tmp_path / reason), client, "n1")


def test_a_renewed_certificate_keeps_key_names_and_usages(authority: Authority) -> None:
    old = authority.issue_broker("n1", ["host1"], ends=NOW + timedelta(days=1))
    new = authority.renew(old.cert, old.key)
    before, after = (x509.load_pem_x509_certificate(each.cert) for each in (old, new))
    assert new.key == old.key
    assert after.serial_number != before.serial_number
    assert after.not_valid_after_utc > NOW + timedelta(days=360)
    assert after.subject == before.subject
    for kind in (x509.SubjectAlternativeName, x509.ExtendedKeyUsage, x509.KeyUsage):
        assert after.extensions.get_extension_for_class(kind) == before.extensions.get_extension_for_class(
            kind
        )
    usages = after.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert set(usages) == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}


def test_old_and_new_certificates_trust_each_other_after_the_authority_is_renewed(tmp_path: Path) -> None:
    old = Authority.create(ends=NOW + timedelta(days=1))
    broker = old.issue_broker("n1").write(tmp_path / "n1")
    renewed = Authority.load(old.renewed().cert, old.key)
    client = renewed.issue_client("ada").write(tmp_path / "ada")
    assert renewed.ends > old.ends
    shake_hands(broker, client, "n1")


def test_files_are_private_whole_and_never_overwritten(authority: Authority, tmp_path: Path) -> None:
    folder = authority.issue_client("ada").write(tmp_path / "ada")
    assert {file.name: file.stat().st_mode & 0o777 for file in folder.iterdir()} == {
        "ca.crt": 0o644,
        "tls.crt": 0o644,
        "tls.key": 0o600,
    }
    kept = (folder / "tls.key").read_bytes()
    with pytest.raises(FailedPreconditionError, match="already exists"):
        authority.issue_client("bob").write(folder)
    assert (folder / "tls.key").read_bytes() == kept
    assert [file.name for file in tmp_path.iterdir()] == ["ada"]


def test_a_replaced_key_keeps_its_mode(authority: Authority, tmp_path: Path) -> None:
    folder = authority.issue_client("ada").write(tmp_path / "ada")
    (folder / "tls.key").chmod(0o640)
    new = authority.issue_client("ada")
    new.replace(folder)
    assert (folder / "tls.key").read_bytes() == new.key
    assert (folder / "tls.key").stat().st_mode & 0o777 == 0o640
    assert len(list(folder.iterdir())) == 3


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("host1", x509.DNSName("host1")),
        (" n_1.example.com. ", x509.DNSName("n_1.example.com")),
        ("*.example.com", x509.DNSName("*.example.com")),
        ("münchen.example", x509.DNSName("xn--mnchen-3ya.example")),
        ("10.0.0.5", x509.IPAddress(ipaddress.ip_address("10.0.0.5"))),
        ("::1", x509.IPAddress(ipaddress.ip_address("::1"))),
        ("[fd00::5]", x509.IPAddress(ipaddress.ip_address("fd00::5"))),
    ],
)
def test_hosts_become_certificate_names(text: str, name: x509.GeneralName) -> None:
    assert to_name(text) == name


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "is empty"),
        ("host1:7450", "has a port"),
        ("[::1]:7450", "has a port"),
        ("https://host1", "not a plain host name"),
        ("fe80::1%eth0", "leave out %eth0"),
        ("0.0.0.0", "not an address at which"),
        ("host 1", "not a host name or an IP"),
        ("a..b", "not a host name or an IP"),
        ("-x", "not a host name or an IP"),
        ("x" * 64, "not a host name or an IP"),
        ("a.*.b", "not a host name or an IP"),
    ],
)
def test_an_invalid_host_is_refused(text: str, why: str) -> None:
    with pytest.raises(InvalidArgumentError, match=why):
        to_name(text)


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("", "is empty"),
        (" ada", "white space"),
        ("a,b", "comma"),
        ("a\nb", "cannot be seen"),
        ("a" * 250, "more than 249"),
        ("ö" * 33, "66 bytes"),
        ("anonymous", "without a certificate"),
    ],
)
def test_names_of_clients(authority: Authority, name: str, why: str) -> None:
    with pytest.raises(InvalidArgumentError, match=why):
        authority.issue_client(name)


def test_an_authority_with_a_mismatched_key_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="does not belong"):
        Authority.load(Authority.create().cert, Authority.create().key)
    with pytest.raises(ConfigurationError, match="cannot be read"):
        Authority.load(b"", b"")
