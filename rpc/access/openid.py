"""Tokens of an OpenID Connect issuer: a company's own accounts as callers."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from urllib.error import URLError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, build_opener

from holdfast.cluster.ports import Clock
from holdfast.errors import ConfigurationError, UnauthenticatedError, UnavailableError
from holdfast.identities import ANONYMOUS, fault_of
from holdfast.rpc.node.caller import Caller, Port
from holdfast.rpc.settings import Auth

if TYPE_CHECKING:
    from jwt import PyJWKSet

logger = logging.getLogger(__name__)

#: Of keys in pairs alone: whoever reads the issuer's public keys could sign with any other.
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
#: Issuers change their keys now and then. Seconds for which they are kept, and between two looks for one that
#: is missing.
_KEEP_S = 3600.0
_AGAIN_S = 10.0
_FETCH_S = 5.0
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
                "auth.issuer needs PyJWT: pip install 'holdfast[openid]'", metadata={"field": "auth.issuer"}
            ) from None
        self._jwt = jwt
        self._auth = auth
        self._clock = clock
        self._fetch = fetch or _get
        self._keys: PyJWKSet | None = None
        self._fetched_at = 0.0
        self._fetching = asyncio.Lock()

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
            raise UnauthenticatedError(f"the token does not count for {self._auth.issuer}: {error}") from None
        identity = claims.get(self._auth.claim)
        fault = (
            "stands for callers without a token" if identity == ANONYMOUS else fault_of(str(identity or ""))
        )
        if not isinstance(identity, str) or fault:
            raise UnauthenticatedError(f"the token's claim {self._auth.claim!r} is no identity: it {fault}")
        return Caller(identity, "token", Port.TLS, "", int((claims["exp"] + _LEEWAY_S) * 1_000_000))

    async def _key(self, kid: str) -> Any:
        """The issuer's public key of this id.

        Raises:
            UnauthenticatedError: it has none.
            UnavailableError: it does not answer, and no keys of it are known.
        """
        async with self._fetching:
            found = self._find(kid)
            age = self._clock.monotonic() - self._fetched_at
            if self._keys is None or age >= (_AGAIN_S if found is None else _KEEP_S):
                await self._fetch_keys()
                found = self._find(kid)
        if found is None:
            raise UnauthenticatedError(
                f"the token is signed with a key that {self._auth.issuer} does not publish"
            )
        return found

    def _find(self, kid: str) -> Any:
        keys = [] if self._keys is None else self._keys.keys
        # An issuer with one key may leave out its id.
        return next((each.key for each in keys if each.key_id == kid or (not kid and len(keys) == 1)), None)

    async def _fetch_keys(self) -> None:
        issuer = self._auth.issuer
        self._fetched_at = self._clock.monotonic()
        try:
            about = json.loads(await asyncio.to_thread(self._fetch, issuer.rstrip("/") + _DISCOVERY))
            if about.get("issuer") != issuer:
                raise ValueError(f"it calls itself {str(about.get('issuer'))[:200]!r}")
            _check_address(str(about.get("jwks_uri")))
            found = json.loads(await asyncio.to_thread(self._fetch, about["jwks_uri"]))
            self._keys = self._jwt.PyJWKSet.from_dict(found)
        except (OSError, ValueError, AttributeError, self._jwt.PyJWTError) as error:
            logger.warning(
                "the keys of %s cannot be fetched: %s; check auth.issuer and the network", issuer, error
            )
            if self._keys is None:
                raise UnavailableError(f"the keys of {issuer} cannot be fetched: {error}") from None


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
            "auth.audience is missing: without it tokens for any other program of the issuer would count",
            metadata={"field": "auth.audience"},
        )


def _check_address(url: str) -> None:
    parts = urlsplit(url)
    if parts.scheme != "https" and (parts.scheme, parts.hostname) != ("http", "127.0.0.1"):
        raise ValueError(f"{url[:200]!r} is not https://…")


def _get(url: str) -> bytes:
    try:
        with build_opener(_Stay).open(url, timeout=_FETCH_S) as answer:
            content: bytes = answer.read(_MAX_BYTES)
            return content
    except URLError as error:
        raise OSError(f"{url}: {error}") from None
