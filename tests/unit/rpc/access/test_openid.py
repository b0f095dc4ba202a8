"""Tokens of an OpenID Connect issuer, with keys made here."""

from __future__ import annotations

import json
import logging
import time
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

from holdfast.errors import ConfigurationError, UnauthenticatedError, UnavailableError
from holdfast.rpc.access.openid import Issuer, check_issuer
from holdfast.rpc.settings import Auth

URL = "https://accounts.example/tenant"
KEYS = URL + "/keys"
AUTH = Auth(issuer=URL, audience="holdfast-prod", claim="email")


class Clock:
    now = 1_000.0

    def monotonic(self) -> float:
        return self.now

    def wall_us(self) -> int:
        return time.time_ns() // 1_000


class Accounts:
    """An issuer: its pages, and how often somebody has asked for its keys."""

    def __init__(self) -> None:
        self.secrets: dict[str, Any] = {"a": ec.generate_private_key(ec.SECP256R1())}
        self.names_itself = URL
        self.keys_at = KEYS
        self.asked = 0
        self.up = True

    def fetch(self, url: str) -> bytes:
        if not self.up:
            raise OSError("no route to host")
        if url == URL + "/.well-known/openid-configuration":
            return json.dumps({"issuer": self.names_itself, "jwks_uri": self.keys_at}).encode()
        assert url == KEYS
        self.asked += 1
        found = []
        for kid, secret in self.secrets.items():
            algorithm = ECAlgorithm if isinstance(secret, ec.EllipticCurvePrivateKey) else RSAAlgorithm
            found.append(algorithm.to_jwk(secret.public_key(), as_dict=True) | {"kid": kid, "use": "sig"})
        return json.dumps({"keys": found}).encode()

    def sign(self, kid: str = "a", algorithm: str = "ES256", **claims: Any) -> str:
        told = {"iss": URL, "aud": "holdfast-prod", "exp": time.time() + 60, "email": "ada@example.com"}
        told = {key: value for key, value in (told | claims).items() if value is not None}
        return jwt.encode(told, self.secrets[kid], algorithm, headers={"kid": kid})


@pytest.fixture
def accounts() -> Accounts:
    return Accounts()


async def test_a_token_names_its_caller(accounts: Accounts) -> None:
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    caller = await issuer.identify(accounts.sign())
    assert (caller.identity, caller.known_by, caller.token) == ("ada@example.com", "token", "")
    assert 60 < caller.expires_at_us / 1e6 - time.time() < 120
    await issuer.identify(accounts.sign())
    assert accounts.asked == 1


@pytest.mark.parametrize(
    ("claims", "said"),
    [
        ({"aud": "another-program"}, "Audience"),
        ({"aud": None}, "aud"),
        ({"iss": "https://elsewhere.example"}, "ssuer"),
        ({"exp": time.time() - 100}, "expired"),
        ({"exp": None}, "exp"),
        ({"email": None}, "'email' is no identity: it is empty"),
        ({"email": "a,b"}, "has a comma"),
        ({"email": "anonymous"}, "stands for callers without a token"),
        ({"email": ["ada"]}, "is no identity"),
    ],
)
async def test_claims_that_do_not_count(accounts: Accounts, claims: dict[str, Any], said: str) -> None:
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    with pytest.raises(UnauthenticatedError, match=said):
        await issuer.identify(accounts.sign(**claims))


async def test_signatures_of_others_and_of_other_kinds(accounts: Accounts) -> None:
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    stranger = Accounts()
    with pytest.raises(UnauthenticatedError, match="ignature"):
        await issuer.identify(stranger.sign())
    claims = {"iss": URL, "aud": "holdfast-prod", "exp": time.time() + 60, "email": "root"}
    for other in (
        jwt.encode(claims, "a secret that two programs share", "HS256", headers={"kid": "a"}),
        jwt.encode(claims, None, "none", headers={"kid": "a"}),
        "hello",
        "a.b.c",
    ):
        with pytest.raises(UnauthenticatedError):
            await issuer.identify(other)


async def test_new_keys_are_looked_for_now_and_then(accounts: Accounts) -> None:
    clock = Clock()
    issuer = Issuer(AUTH, clock, accounts.fetch)
    await issuer.identify(accounts.sign())
    accounts.secrets["b"] = rsa.generate_private_key(65537, 2048)
    for _ in range(50):
        with pytest.raises(UnauthenticatedError, match="does not publish"):
            await issuer.identify(accounts.sign("b", "RS256"))
    assert accounts.asked == 1
    clock.now += 10
    assert (await issuer.identify(accounts.sign("b", "RS256"))).identity == "ada@example.com"
    assert accounts.asked == 2


async def test_an_issuer_that_does_not_answer(accounts: Accounts, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    clock = Clock()
    issuer = Issuer(AUTH, clock, accounts.fetch)
    accounts.up = False
    with pytest.raises(UnavailableError, match="no route to host"):
        await issuer.identify(accounts.sign())
    accounts.up = True
    accounts.names_itself = "https://elsewhere.example"
    with pytest.raises(UnavailableError, match="it calls itself"):
        await issuer.identify(accounts.sign())
    accounts.names_itself, accounts.keys_at = URL, "file:///etc/passwd"
    with pytest.raises(UnavailableError, match="is not https"):
        await issuer.identify(accounts.sign())
    accounts.keys_at = KEYS
    await issuer.identify(accounts.sign())
    accounts.up = False
    clock.now += 4_000
    await issuer.identify(accounts.sign())  # by the keys it had


def test_settings_of_an_issuer() -> None:
    check_issuer(Auth())
    check_issuer(AUTH)
    with pytest.raises(ConfigurationError, match="is not https"):
        check_issuer(Auth(issuer="http://accounts.example", audience="x"))
    with pytest.raises(ConfigurationError, match="audience is missing"):
        check_issuer(Auth(issuer=URL))
