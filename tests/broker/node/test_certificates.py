"""What a broker says of certificate files that it cannot use, and that it takes new ones up."""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives import serialization

from holdfast.certificates import Authority, Issued
from holdfast.errors import ConfigurationError
from holdfast.rpc.node import certificates
from holdfast.rpc.node.certificates import Certificates, broker_names
from holdfast.rpc.settings import make

AUTHORITY = Authority.create()
N1 = AUTHORITY.issue_broker("n1")
N2 = AUTHORITY.issue_broker("n2")


def write(folder: Path, issued: Issued = N1) -> dict[str, str]:
    """The setting ``tls`` for these files."""
    issued.write(folder)
    return {"cert": str(folder / "tls.crt"), "key": str(folder / "tls.key"), "ca": str(folder / "ca.crt")}


def refusal(tls: dict[str, str]) -> ConfigurationError:
    with pytest.raises(ConfigurationError) as caught:
        Certificates.of(make(tls=tls))
    return caught.value


def now(**more: int) -> datetime:
    return datetime.now(UTC) + timedelta(**more)


def test_files_that_can_be_used(tmp_path: Path) -> None:
    found = Certificates.of(make(tls=write(tmp_path / "n1")))
    assert found is not None
    files = found.current()
    assert (files.cert, files.key, files.ca) == (N1.cert, N1.key, N1.ca)
    assert "PRIVATE KEY" not in repr(files)
    assert Certificates.of(make()) is None


def test_an_expired_certificate(tmp_path: Path) -> None:
    old = AUTHORITY.issue_broker("n1", begins=now(days=-9), ends=now(days=-2))
    error = refusal(write(tmp_path / "n1", old))
    assert "it has expired" in str(error)
    assert error.metadata["field"] == "tls.cert"


def test_a_certificate_that_is_not_valid_yet(tmp_path: Path) -> None:
    early = AUTHORITY.issue_broker("n1", begins=now(days=2))
    assert "is not valid before" in str(refusal(write(tmp_path / "n1", early)))


def test_a_key_that_does_not_match(tmp_path: Path) -> None:
    tls = write(tmp_path / "n1", Issued(N1.cert, N2.key, N1.ca))
    assert f"its key {tls['key']} belongs to another certificate" in str(refusal(tls))


def test_a_key_that_everybody_may_read(tmp_path: Path) -> None:
    tls = write(tmp_path / "n1")
    Path(tls["key"]).chmod(0o644)
    assert f"chmod 600 {tls['key']}" in str(refusal(tls))
    assert "defaultMode: 0440" in str(refusal(tls))


def test_an_encrypted_key(tmp_path: Path) -> None:
    key = serialization.load_pem_private_key(N1.key, None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"secret"),
    )
    assert "is encrypted" in str(refusal(write(tmp_path / "n1", Issued(N1.cert, key, N1.ca))))


def test_a_file_that_is_not_there(tmp_path: Path) -> None:
    error = refusal(write(tmp_path / "n1") | {"ca": "/nowhere/ca.pem"})
    assert "tls.ca = /nowhere/ca.pem: it cannot be read: No such file" in str(error)


def test_files_that_hold_something_else(tmp_path: Path) -> None:
    assert "has no certificate in PEM" in str(refusal(write(tmp_path / "1", Issued(N1.key, N1.key, N1.ca))))
    assert "has no key in PEM" in str(refusal(write(tmp_path / "2", Issued(N1.cert, N1.cert, N1.ca))))


def test_the_certificate_of_another_broker(tmp_path: Path) -> None:
    tls = write(tmp_path / "n2", N2)
    assert "it is for localhost, n2, and tls.broker_name asks for n1" in str(refusal(tls))
    assert Certificates.of(make(tls=tls | {"broker_name": "n2"})) is not None


def test_the_certificate_of_a_client(tmp_path: Path) -> None:
    client = AUTHORITY.issue_client("n1")
    assert "lacks the extended key usage serverAuth" in str(refusal(write(tmp_path / "n1", client)))


def test_a_certificate_of_another_authority(tmp_path: Path) -> None:
    foreign = Authority.create("Stranger").issue_broker("n1")
    error = refusal(write(tmp_path / "n1", Issued(foreign.cert, foreign.key, AUTHORITY.cert)))
    assert "Stranger, which signed it, is not among the authorities" in str(error)
    namesake = Authority.create().issue_broker("n1")
    error = refusal(write(tmp_path / "other", Issued(namesake.cert, namesake.key, AUTHORITY.cert)))
    assert "both are called Holdfast" in str(error)


def test_a_self_signed_certificate(tmp_path: Path) -> None:
    alone = Authority.create("n1")
    error = refusal(write(tmp_path / "n1", Issued(alone.cert, alone.key, AUTHORITY.cert)))
    assert "it is self-signed, and not among the authorities" in str(error)


def test_a_key_that_cannot_be_read(tmp_path: Path) -> None:
    tls = write(tmp_path / "n1") | {"key": str(tmp_path)}
    assert f"tls.key = {tmp_path}: it cannot be read: Is a directory" in str(refusal(tls))


def test_new_files_are_taken_up(tmp_path: Path) -> None:
    found = Certificates(make(tls=write(tmp_path / "n1")).tls, "n1")
    new = AUTHORITY.issue_broker("n1")
    new.replace(tmp_path / "n1")
    assert found.current().cert == new.cert


def test_unusable_new_files_are_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, certificates.logger.name)
    found = Certificates(make(tls=write(tmp_path / "n1")).tls, "n1")
    N2.replace(tmp_path / "n1")
    for second in range(100):
        found.look(float(second))
    assert found.current().cert == N1.cert
    assert [record.getMessage().count("asks for n1") for record in caplog.records] == [1]
    AUTHORITY.renew(N1.cert, N1.key).replace(tmp_path / "n1")
    found.look(101.0)
    assert found.current().cert != N1.cert
    assert "the certificate was renewed" in caplog.records[-1].getMessage()


def test_the_end_is_announced_once_a_day(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    ends_soon = AUTHORITY.issue_broker("n1", ends=now(days=3))
    found = Certificates(make(tls=write(tmp_path / "n1", ends_soon)).tls, "n1")
    for hour in range(30):
        found.look(hour * 3600.0)
    assert [record.getMessage()[:30] for record in caplog.records] == ["this broker's certificate ends"] * 2


def test_only_certificates_of_servers_speak_for_brokers() -> None:
    assert "n1" in broker_names(N1.cert)
    assert broker_names(AUTHORITY.issue_client("n1").cert) == frozenset()
    assert broker_names(b"none") == frozenset()


def test_a_renewal_is_used_once_its_key_is_private(tmp_path):
    found = Certificates(make(tls=write(tmp_path / "n1")).tls, "n1")
    new = AUTHORITY.issue_broker("n1")
    new.replace(tmp_path / "n1")
    (tmp_path / "n1" / "tls.key").chmod(0o644)
    assert found.current().cert == N1.cert
    (tmp_path / "n1" / "tls.key").chmod(0o600)
    found.look(0.0)
    assert found.current().cert == new.cert


def test_a_renewal_is_used_once_its_validity_begins(tmp_path, monkeypatch):
    found = Certificates(make(tls=write(tmp_path / "n1")).tls, "n1")
    early = AUTHORITY.issue_broker("n1", begins=now(hours=1))
    early.replace(tmp_path / "n1")
    assert found.current().cert == N1.cert
    monkeypatch.setattr(certificates, "datetime", SimpleNamespace(now=lambda zone: now(hours=2)))
    found.look(0.0)
    assert found.current().cert == early.cert
