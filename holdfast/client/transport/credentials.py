"""What a client shows to brokers, and which of them it trusts: files that may be renewed while it runs."""

from __future__ import annotations

import logging
import os
import ssl
import stat
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from holdfast.client.options import ClientOptions
from holdfast.client.telemetry.metrics import client_metrics
from holdfast.common import tokens
from holdfast.common.portability import mode_allows
from holdfast.errors import ConfigurationError
from holdfast.text.plain_text import plain

logger = logging.getLogger("holdfast.client.credentials")

_MAX_PEM_BYTES = 4 << 20
#: gRPC takes 8 KiB for the names and values of a call, unless it is told otherwise.
MAX_TOKEN_BYTES = 7 << 10
_TOKEN_LENGTH = 60
#: Seconds for which an open client waits for the renewal of an expired token or certificate.
RENEWAL_SECONDS = 60.0


class Contents(NamedTuple):
    """What the files hold. Not for anybody's eyes."""

    ca: bytes | None
    cert: bytes | None
    key: bytes | None
    token: str | None

    def __repr__(self) -> str:
        return "Contents(…)"


class Credentials:
    """The certificates and the token of one client, as its files have them now.

    Attributes:
        channel: for new channels; None: plain text. Another object means that the certificates were renewed.
        call_options: what each call is given beside its request.
        version: goes up when any of it changes.
        accepted: a broker has answered this client. Until then, expired credentials are an error at once.

    Raises:
        ConfigurationError: a file cannot be used; the message names it and says why.
    """

    def __init__(self, options: ClientOptions) -> None:
        self.ca = _path(options.ca)
        self.cert = _path(options.cert)
        self.key = _path(options.key)
        self._token_file = _path(options.token_file)
        self._token = options.token
        #: Made by the program itself: nothing is known of them.
        self.foreign = options.credentials is not None
        self.channel = options.credentials
        self.call_options: dict[str, Any] = {}
        self.version = 0
        self.accepted = False
        #: The version that brokers have refused as expired, and when they first did.
        self._expired: tuple[int, float] | None = None
        #: Why the files cannot be used as they are now, and whether the log says so.
        self._complaint, self._complained = "", False
        self._stamps = self._look()
        self._contents = Contents(None, None, None, None)
        if options.secured:
            self._adopt(self._read())

    @property
    def follows_files(self) -> bool:
        """Whether there is anything that can be renewed."""
        return any(stamp is not None for stamp in self._stamps)

    @property
    def has_token(self) -> bool:
        """Whether callers are told by a token."""
        return self._contents.token is not None

    def renew(self) -> None:
        """Take what has changed in the files. Whatever cannot be used is left, and tried again next time."""
        stamps = self._look()
        if stamps == self._stamps:
            return
        try:
            contents = self._read()
        except (ConfigurationError, OSError) as error:
            # A certificate and its key are replaced one after the other: for a moment they do not match.
            lasts = str(error) == self._complaint
            if lasts and not self._complained:
                logger.warning("renewed files are not used, and the client keeps the old ones: %s", error)
            self._complaint, self._complained = str(error), lasts
            return
        self._stamps, self._complaint, self._complained = stamps, "", False
        self._adopt(contents)

    def awaits_renewal(self, refusal: str, now: float) -> bool:
        """Tell whether a refused call should be retried, because the expired file may be renewed soon."""
        file = self._token_file or self.cert
        if not self.accepted or file is None or self._read_pipe:
            return False
        if self._expired is None or self._expired[0] != self.version:
            # Brokers of all releases use this word, and have no field for it.
            if "expired" not in refusal:
                return False
            self._expired = self.version, now
            text = "the client waits up to %g s for %s to be renewed: %s"
            logger.warning(text, RENEWAL_SECONDS, file, plain(refusal))
            if (metrics := client_metrics()) is not None:
                metrics.waited_for_renewal()
        return now - self._expired[1] < RENEWAL_SECONDS

    def _adopt(self, contents: Contents) -> None:
        before, self._contents = self._contents, contents
        self.version += contents != before
        if self.channel is None or contents[:3] != before[:3]:
            self.channel = grpc.ssl_channel_credentials(contents.ca, contents.key, contents.cert)
        if contents.token is not None and contents.token != before.token:
            self.call_options = {"metadata": (("authorization", f"Bearer {contents.token}"),)}

    def _read(self) -> Contents:
        """
        Raises:
            ConfigurationError: a file cannot be used.
        """
        ca = cert = key = token = None
        if self.ca is not None:
            ca = _content(self.ca, "the file of authorities", _MAX_PEM_BYTES)
            _check_authorities(ca, self.ca)
        if self.cert is not None and self.key is not None:
            cert = _content(self.cert, "the certificate", _MAX_PEM_BYTES)
            key = _content(self.key, "the key", _MAX_PEM_BYTES)
            _check_pair(cert, self.cert, key, self.key)
        if self._token_file is not None:
            if self._read_pipe:
                token = self._contents.token
            else:
                token = _content(self._token_file, "the token file", _MAX_PEM_BYTES).decode("latin-1")
                token = check_token(token, f"the token in {self._token_file}")
        elif self._token is not None:
            token = check_token(self._token, "the token")
        return Contents(ca, cert, key, token)

    @property
    def _read_pipe(self) -> bool:
        """Whether the token came from a pipe, such as the shell's ``<(...)``, which can be read once."""
        return self._contents.token is not None and self._stamps[3] is None

    def _look(self) -> tuple[object, ...]:
        """When each file was changed; None: it is none that can be read again."""
        return tuple([_stamp(path) for path in (self.ca, self.cert, self.key, self._token_file)])


def check_token(token: str, what: str) -> str:
    """The token in a text, such as a file's.

    Raises:
        ConfigurationError: it is none; the message does not show it.
    """
    # Tools that report errors with local variables leave out those of this name.
    token = token.strip()
    if not token:
        raise ConfigurationError(f"{what} is empty")
    if len(token) > MAX_TOKEN_BYTES:
        raise ConfigurationError(f"{what} is longer than {MAX_TOKEN_BYTES} characters")
    if not token.isascii() or not token.isprintable() or " " in token:
        raise ConfigurationError(f"{what} is none: it has white space or other characters that no token has")
    if token.startswith(tokens.PREFIX) and tokens.parse(token) is None:
        cut = len(token) < _TOKEN_LENGTH
        why = f"was cut off: it has {len(token)} of {_TOKEN_LENGTH} characters" if cut else "was changed"
        raise ConfigurationError(f"{what} {why}; copy it again, or make another one")
    return token


def _path(name: str | os.PathLike[str] | None) -> Path | None:
    return None if name is None else Path(name).expanduser()


def _stamp(path: Path | None) -> object:
    if path is None:
        return None
    try:
        found = path.stat()
    except OSError:
        return "missing"
    if not stat.S_ISREG(found.st_mode):
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


def _content(path: Path, what: str, limit: int) -> bytes:
    try:
        with path.open("rb") as file:
            content = file.read(limit + 1)
    except OSError as error:
        raise ConfigurationError(f"{what} {path} cannot be read: {error.strerror or error}") from None
    if len(content) > limit:
        raise ConfigurationError(f"{what} {path} has more than {limit >> 20} MiB")
    return content


def _check_authorities(content: bytes, path: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cadata=content.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError):
        raise ConfigurationError(
            f"{path} has no certificate of an authority in PEM (-----BEGIN CERTIFICATE-----)"
        ) from None


def _check_pair(cert: bytes, cert_path: Path, key: bytes, key_path: Path) -> None:
    # It takes some time to import, and only clients with a certificate need it.
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import load_pem_private_key  # noqa: PLC0415

    from holdfast.certificates.checks import fault_of_key_kind  # noqa: PLC0415

    try:
        own = x509.load_pem_x509_certificates(cert)[0]
    except ValueError:
        raise ConfigurationError(
            f"{cert_path} has no certificate in PEM (-----BEGIN CERTIFICATE-----)"
        ) from None
    try:
        secret = load_pem_private_key(key, password=None)
    except TypeError:
        raise ConfigurationError(
            f"the key {key_path} is locked by a password, which a client cannot ask for: store it without "
            f"(openssl pkey -in {key_path} -out ...)"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigurationError(f"{key_path} has no private key in PEM") from None
    if secret.public_key() != own.public_key():
        raise ConfigurationError(f"the key {key_path} belongs to another certificate than {cert_path}")
    if fault := fault_of_key_kind(own):
        raise ConfigurationError(f"the certificate {cert_path} cannot be used: {fault}")
    if mode_allows(key_path.stat(), stat.S_IRWXO):
        raise ConfigurationError(
            f"every user of this machine may read the key {key_path}: chmod 600 {key_path}"
        )
