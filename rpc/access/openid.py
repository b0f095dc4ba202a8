"""Accepts the tokens of an OpenID Connect issuer, so that a company's own accounts can be callers."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Callable
from importlib.metadata import version
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from holdfast.cluster.ports import Clock
from holdfast.common.identities import ANONYMOUS, fault_of
from holdfast.errors import ConfigurationError, UnauthenticatedError, UnavailableError
from holdfast.rpc.node.caller import Caller, Port
from holdfast.rpc.settings import Auth
from holdfast.text.plain_text import plain

if TYPE_CHECKING:
    from jwt import PyJWKSet

logger = logging.getLogger(__name__)

#: Only asymmetric algorithms are accepted. With a symmetric one, anyone could sign with the issuer's public
#: key.
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
#: Issuers change their keys now and then. After this many seconds the cached keys are fetched again.
_KEEP_S = 3600.0
#: The next fetch waits at least this long after a success, and ``_PAUSE_AFTER_FAILURE_S`` after a failure.
_PAUSE_S = 10.0
_PAUSE_AFTER_FAILURE_S = 2.0
#: The time limit of one request, and of a caller's wait for a fetch.
_FETCH_S = 5.0
#: The broker remembers at most this many key ids that the issuer does not publish.
_MAX_ABSENT = 1_000
#: Users can often set these claims freely. `<claim>_verified` says whether the issuer checked the value.
_VERIFIABLE = ("email", "phone_number")
_MAX_BYTES = 1 << 20
#: How far the issuer's clock may be ahead or behind, in seconds.
_LEEWAY_S = 30
_DISCOVERY = "/.well-known/openid-configuration"


class Issuer:
    """Checks tokens by the keys that an issuer publishes; event loop only.

    Args:
        auth: names the issuer.
        fetch: gives what is at an address, from a worker thread; None: by HTTP.

    Raises:
        ConfigurationError: PyJWT is not installed.
    """

    def __init__(self, auth: Auth, clock: Clock, fetch: Callable[[str], bytes] | None = None) -> None:
        try:
            import jwt  # noqa: PLC0415  (an extra)
        except ImportError:
            raise ConfigurationError(
                "auth.issuer needs PyJWT: pip install PyJWT", metadata={"field": "auth.issuer"}
            ) from None
        self._jwt = jwt
        self._auth = auth
        self._clock = clock
        self._fetch = fetch or _get
        self._keys: PyJWKSet | None = None
        self._stale_at = self._next_fetch_at = float("-inf")
        self._fetching: asyncio.Task[None] | None = None
        #: Why the last fetch failed; empty if it succeeded.
        self.failure = ""
        #: These key ids were still unknown after the keys were fetched for them.
        self._absent: set[str] = set()
        self._warned_unverified = False

    async def identify(self, text: str) -> Caller:
        """Give the caller who shows a token of the issuer.

        Raises:
            UnauthenticatedError: it does not count; says why.
            UnavailableError: the issuer's keys cannot be had now.
        """
        jwt = self._jwt
        try:
            kid = str(jwt.get_unverified_header(text).get("kid", ""))
            key = await self._key(kid)
            claims = jwt.decode(
                text,
                key,
                algorithms=_ALGORITHMS,
                audience=self._auth.audience,
                issuer=self._auth.issuer,
                leeway=_LEEWAY_S,
                options={"require": ["exp", "iss", "aud"]},
            )
        except (jwt.PyJWTError, TypeError, ValueError) as error:
            raise UnauthenticatedError(f"the token is not valid for {self._auth.issuer}: {error}") from None
        identity = claims.get(self._auth.claim)
        fault = (
            "is reserved for callers without a token"
            if identity == ANONYMOUS
            else fault_of(str(identity or ""))
        )
        if not isinstance(identity, str) or fault:
            raise UnauthenticatedError(
                f"the token's claim {self._auth.claim!r} is not an identity: it {fault}"
            )
        self._check_verified(claims)
        return Caller(identity, "token", Port.TLS, "", int((float(claims["exp"]) + _LEEWAY_S) * 1_000_000))

    def _check_verified(self, claims: dict[str, Any]) -> None:
        """Refuse an identity that the issuer calls unverified, and warn once if the issuer does not say."""
        claim = self._auth.claim
        if claim not in _VERIFIABLE:
            return
        verified = claims.get(f"{claim}_verified")
        if verified is None:
            if not self._warned_unverified:
                self._warned_unverified = True
                logger.warning(
                    "tokens of %s have no claim %s_verified: if users can change their own %s there, they "
                    'can choose their identity here; set auth.claim = "sub"',
                    self._auth.issuer,
                    claim,
                    claim,
                )
        # Some issuers send the boolean as text.
        elif str(verified).lower() != "true":
            raise UnauthenticatedError(
                f"the token's {claim} is not verified ({claim}_verified): verify it at {self._auth.issuer}"
            )

    async def _key(self, kid: str) -> Any:
        """Return the issuer's public key with this id. A cached key never waits for a fetch.

        Raises:
            UnauthenticatedError: the issuer was asked for the key, and does not publish it.
            UnavailableError: the issuer cannot be asked now.
        """
        issuer = self._auth.issuer
        found = self._find(kid)
        if found is not None:
            if self._clock.monotonic() >= self._stale_at:
                self._start_fetch()
            return found
        is_own_fetch = self._start_fetch()
        if self._fetching is not None:
            await asyncio.wait((self._fetching,), timeout=_FETCH_S)
        found = self._find(kid)
        if found is not None:
            return found
        if self._fetching is not None or self.failure:
            raise UnavailableError(
                f"the keys of {issuer} cannot be fetched: {self.failure or 'it answers slowly'}"
            )
        if is_own_fetch:
            if len(self._absent) >= _MAX_ABSENT:
                self._absent.clear()
            self._absent.add(kid)
        if kid in self._absent:
            raise UnauthenticatedError(f"the token is signed with a key that {issuer} does not publish")
        # The issuer may have begun to use this key after the last fetch. So raise an error that the caller
        # can retry.
        raise UnavailableError(
            f"the token is signed with a key that {issuer} did not publish a moment ago; this broker asks "
            f"it again within {_PAUSE_S:g} s"
        )

    def _find(self, kid: str) -> Any:
        keys = [] if self._keys is None else self._keys.keys
        # A token needs no key id if its issuer has only one key.
        return next((each for each in keys if each.key_id == kid or (not kid and len(keys) == 1)), None)

    def _start_fetch(self) -> bool:
        """Start to fetch the keys unless a fetch is in flight or has just ended; tell whether one started."""
        if self._fetching is not None or self._clock.monotonic() < self._next_fetch_at:
            return False
        # Fetch in a separate task, so that no caller's deadline cancels the fetch.
        self._fetching = asyncio.create_task(self._refresh(), name="holdfast-issuer-keys")
        return True

    async def _refresh(self) -> None:
        issuer = self._auth.issuer
        try:
            self._keys = await asyncio.to_thread(self._download)
        except Exception as error:  # noqa: BLE001  (whatever the issuer sent; logged, and told to callers)
            failure = plain(str(error) or repr(error))
            if failure != self.failure:
                logger.warning(
                    "the keys of %s cannot be fetched: %s; check auth.issuer and the network", issuer, failure
                )
            self.failure = failure
        else:
            if self.failure:
                logger.info("the keys of %s can be fetched again", issuer)
            self.failure, self._stale_at = "", self._clock.monotonic() + _KEEP_S
        finally:
            self._fetching = None
        pause = _PAUSE_AFTER_FAILURE_S if self.failure else _PAUSE_S
        self._next_fetch_at = self._clock.monotonic() + pause

    def _download(self) -> PyJWKSet:
        issuer = self._auth.issuer
        about = json.loads(self._fetch(issuer.rstrip("/") + _DISCOVERY))
        if about.get("issuer") != issuer:
            raise ValueError(f"it calls itself {str(about.get('issuer'))[:200]!r}")
        _check_address(str(about.get("jwks_uri")))
        return self._jwt.PyJWKSet.from_dict(json.loads(self._fetch(about["jwks_uri"])))


class _Stay(HTTPRedirectHandler):
    """Follows no redirection: the keys come from where the issuer says."""

    def redirect_request(self, *arguments: Any) -> None:
        return None


def check_issuer(auth: Auth) -> None:
    """
    Raises:
        ConfigurationError: the issuer's settings cannot be.
    """
    if not auth.issuer:
        return
    try:
        _check_address(auth.issuer)
    except ValueError as error:
        raise ConfigurationError(f"auth.issuer: {error}", metadata={"field": "auth.issuer"}) from None
    if not auth.audience:
        raise ConfigurationError(
            "auth.audience is missing: without it, the broker would accept the issuer's tokens for any "
            "other program",
            metadata={"field": "auth.audience"},
        )


def _check_address(url: str) -> None:
    parts = urlsplit(url)
    if parts.scheme != "https" and (parts.scheme, parts.hostname) != ("http", "127.0.0.1"):
        raise ValueError(f"{url[:200]!r} is not https://…")


def _get(url: str) -> bytes:
    # Firewalls in front of issuers refuse urllib's own User-Agent.
    request = Request(url, headers={"User-Agent": f"holdfast/{version('holdfast')}"})
    # Set an overall deadline, because urllib's timeout applies to each read and would not end a slow answer.
    deadline = time.monotonic() + _FETCH_S
    content = b""
    try:
        with build_opener(_Stay).open(request, timeout=_FETCH_S) as answer:
            while part := answer.read1(_MAX_BYTES):
                content += part
                if len(content) > _MAX_BYTES or time.monotonic() > deadline:
                    raise OSError(f"{url}: the answer exceeds {_MAX_BYTES >> 20} MiB or {_FETCH_S:g} s")
    except URLError as error:
        if isinstance(error, HTTPError):
            error.close()
        raise OSError(f"{url}: {error}") from None
    return content
