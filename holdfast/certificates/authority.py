"""Signs the certificates of brokers and clients."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from holdfast.certificates import files
from holdfast.certificates.hosts import to_name
from holdfast.common.identities import ANONYMOUS, check_identity
from holdfast.errors import ConfigurationError, InvalidArgumentError

AUTHORITY_DAYS = 3650
DAYS = 365
#: RFC 5280 limits a common name to 64 characters, but `cryptography` applies that limit to bytes.
MAX_NAME_BYTES = 64
#: A new certificate is valid from this long ago, so that a machine with a slow clock accepts it.
_CLOCKS_APART = timedelta(hours=1)
#: Every broker's certificate has these names, which local programs and forwarded ports use.
_OWN_MACHINE = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class Issued:
    """Holds a certificate, its key, and the certificate of the authority that signed it, in PEM."""

    cert: bytes
    key: bytes = field(repr=False)
    ca: bytes

    def write(self, folder: Path) -> Path:
        """Make a folder with ``ca.crt``, ``tls.crt`` and ``tls.key``, as cert-manager names them.

        Raises:
            FailedPreconditionError: the folder is there, and not empty.
        """
        return files.make_folder(folder, {files.CA: self.ca, files.CERT: self.cert, files.KEY: self.key})

    def replace(self, folder: Path) -> None:
        """Replace the files in a folder while programs use them.

        Each file changes atomically. With a new key, the key and the certificate briefly do not match.
        """
        if (folder / files.KEY).read_bytes() != self.key:
            files.replace(folder / files.KEY, self.key)
        files.replace(folder / files.CA, self.ca)
        files.replace(folder / files.CERT, self.cert)


class Authority:
    """Signs certificates with its key.

    A broker's certificate has the extended key usages serverAuth and clientAuth. A client's has only
    clientAuth, so a client cannot pass for a broker by taking its name.
    """

    def __init__(self, cert: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self._cert = cert
        self._key = key

    @classmethod
    def create(
        cls, name: str = "Holdfast", *, begins: datetime | None = None, ends: datetime | None = None
    ) -> Self:
        """Make a new authority.

        Args:
            begins: None: an hour ago, because clocks differ.
            ends: None: ten years from now.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        return cls(_sign_itself(_subject(name), key, *_validity(begins, ends, AUTHORITY_DAYS)), key)

    @classmethod
    def load(cls, cert: bytes, key: bytes) -> Self:
        """Load an authority from its certificate and key, in PEM.

        Raises:
            ConfigurationError: the certificate or the key is damaged, or they do not belong together.
        """
        try:
            found = x509.load_pem_x509_certificate(cert)
            secret = serialization.load_pem_private_key(key, password=None)
        except (ValueError, TypeError) as error:
            raise ConfigurationError(f"the authority's certificate or key cannot be read: {error}") from None
        if not isinstance(secret, ec.EllipticCurvePrivateKey) or secret.public_key() != found.public_key():
            raise ConfigurationError("the authority's key does not belong to its certificate")
        return cls(found, secret)

    @property
    def cert(self) -> bytes:
        """Return the authority's certificate in PEM. Others check its signatures with it."""
        return self._cert.public_bytes(serialization.Encoding.PEM)

    @property
    def key(self) -> bytes:
        """Return the authority's key in PEM. Anyone who has the key can take any identity."""
        return to_pem(self._key)

    @property
    def ends(self) -> datetime:
        """Return the time at which the authority's certificate expires."""
        return self._cert.not_valid_after_utc

    def renewed(self, *, ends: datetime | None = None) -> Authority:
        """Return the same authority with a later expiry. The certificates that it has signed stay valid."""
        validity = _validity(None, ends, AUTHORITY_DAYS)
        return Authority(_sign_itself(self._cert.subject, self._key, *validity), self._key)

    def issue_broker(
        self,
        node_id: str,
        hosts: Iterable[str] = (),
        *,
        begins: datetime | None = None,
        ends: datetime | None = None,
    ) -> Issued:
        """Make a broker's certificate.

        Args:
            node_id: its common name and its first DNS name.
            hosts: names and IP addresses by which clients and brokers reach it. The loopback names are added.
            begins: None: an hour ago, because clocks differ.
            ends: None: a year from now.

        Raises:
            InvalidArgumentError: a host is no name or address.
        """
        names = dict.fromkeys(to_name(host) for host in (node_id, *hosts, *_OWN_MACHINE))
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._issue(_subject(node_id), list(names), usages, _validity(begins, ends, DAYS))

    def issue_client(
        self, identity: str, *, begins: datetime | None = None, ends: datetime | None = None
    ) -> Issued:
        """Make a client's certificate.

        Args:
            identity: what grants name it by: the common name.
            begins, ends: as of ``issue_broker``.

        Raises:
            InvalidArgumentError: the name is no identity, or too long for a certificate.
        """
        check_identity(identity)
        if identity == ANONYMOUS:
            raise InvalidArgumentError(f"{ANONYMOUS!r} is reserved for callers without a certificate")
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        return self._issue(_subject(identity), [], usages, _validity(begins, ends, DAYS))

    def renew(self, cert: bytes, key: bytes, *, ends: datetime | None = None) -> Issued:
        """Make the same certificate with a later end, for the same key.

        Raises:
            ConfigurationError: the certificate or the key cannot be read, or they do not match.
        """
        try:
            old = x509.load_pem_x509_certificate(cert)
            secret = serialization.load_pem_private_key(key, password=None)
            usages = list(old.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
        except (ValueError, TypeError, x509.ExtensionNotFound) as error:
            raise ConfigurationError(f"the certificate or its key cannot be read: {error}") from None
        if not isinstance(secret, ec.EllipticCurvePrivateKey) or secret.public_key() != old.public_key():
            raise ConfigurationError("the key does not belong to the certificate")
        try:
            names = list(old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
        except x509.ExtensionNotFound:
            names = []
        return self._issue(old.subject, names, usages, _validity(None, ends, DAYS), secret)

    def _issue(
        self,
        subject: x509.Name,
        names: list[x509.GeneralName],
        usages: list[x509.ObjectIdentifier],
        validity: tuple[datetime, datetime],
        key: ec.EllipticCurvePrivateKey | None = None,
    ) -> Issued:
        key = key or ec.generate_private_key(ec.SECP256R1())
        builder = (
            _builder(subject, self._cert.subject, key, *validity)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(digital_signature=True), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        cert = builder.sign(self._key, hashes.SHA256())
        return Issued(cert.public_bytes(serialization.Encoding.PEM), to_pem(key), self.cert)


def to_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a private key as PEM, without encryption."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _sign_itself(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, begins: datetime, ends: datetime
) -> x509.Certificate:
    return (
        _builder(name, name, key, begins, ends)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .sign(key, hashes.SHA256())
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, begins: datetime, ends: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(ends)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _usage(**wanted: bool) -> x509.KeyUsage:
    names = (
        "digital_signature",
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "key_cert_sign",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    )
    return x509.KeyUsage(**{name: wanted.get(name, False) for name in names})


def _subject(name: str) -> x509.Name:
    size = len(name.encode())
    if size > MAX_NAME_BYTES:
        raise InvalidArgumentError(
            f"{name[:80]!r} has {size} bytes; a certificate's common name has {MAX_NAME_BYTES} at most "
            "(a token takes longer names)"
        )
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _validity(begins: datetime | None, ends: datetime | None, days: int) -> tuple[datetime, datetime]:
    now = datetime.now(UTC)
    begins, ends = begins or now - _CLOCKS_APART, ends or now + timedelta(days=days)
    if ends <= begins:
        raise InvalidArgumentError(f"a certificate that ends at {ends} cannot begin at {begins}")
    return begins, ends
