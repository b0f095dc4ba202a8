"""Tokens of an OpenID Connect issuer, with keys made here."""

from __future__ import annotations

import asyncio
import json
import logging
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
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
        self.key_fields = {"use": "sig"}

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
            found.append(algorithm.to_jwk(secret.public_key(), as_dict=True) | {"kid": kid} | self.key_fields)
        return json.dumps({"keys": found}).encode()

    def sign(self, kid: str = "a", algorithm: str = "ES256", **claims: Any) -> str:
        told = {"iss": URL, "aud": "holdfast-prod", "exp": time.time() + 60, "email": "ada@example.com"}
        told = {key: value for key, value in (told | claims).items() if value is not None}
        return jwt.encode(told, jwt.Key.load(self.secrets[kid], algorithm), algorithm, headers={"kid": kid})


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
        ({"email": None}, "'email' is not an identity: it is empty"),
        ({"email": "a,b"}, "has a comma"),
        ({"email": "anonymous"}, "is reserved for callers without a token"),
        ({"email": ["ada"]}, "is not an identity"),
        ({"email_verified": False}, "email is not verified"),
        ({"email_verified": "false"}, "email is not verified"),
    ],
)
async def test_invalid_claims_are_refused(accounts: Accounts, claims: dict[str, Any], said: str) -> None:
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    with pytest.raises(UnauthenticatedError, match=said):
        await issuer.identify(accounts.sign(**claims))


async def test_foreign_keys_and_other_algorithms_are_refused(accounts: Accounts) -> None:
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    stranger = Accounts()
    with pytest.raises(UnauthenticatedError, match="ignature"):
        await issuer.identify(stranger.sign())
    claims = {"iss": URL, "aud": "holdfast-prod", "exp": time.time() + 60, "email": "root"}
    for other in (
        jwt.encode(
            claims, jwt.Key.load("a secret that two programs share", "HS256"), "HS256", headers={"kid": "a"}
        ),
        jwt.encode(claims, None, "none", headers={"kid": "a"}),
        "hello",
        "a.b.c",
    ):
        with pytest.raises(UnauthenticatedError):
            await issuer.identify(other)


async def test_a_key_that_declares_an_algorithm_accepts_no_other(accounts: Accounts) -> None:
    accounts.secrets["a"] = rsa.generate_private_key(65537, 2048)
    token = accounts.sign(algorithm="PS256")
    assert (await Issuer(AUTH, Clock(), accounts.fetch).identify(token)).identity == "ada@example.com"
    accounts.key_fields["alg"] = "RS256"
    with pytest.raises(UnauthenticatedError, match="algorithm"):
        await Issuer(AUTH, Clock(), accounts.fetch).identify(token)


async def test_new_keys_are_looked_for_now_and_then(accounts: Accounts) -> None:
    clock = Clock()
    issuer = Issuer(AUTH, clock, accounts.fetch)
    await issuer.identify(accounts.sign())
    accounts.secrets["b"] = rsa.generate_private_key(65537, 2048)
    for _ in range(50):
        with pytest.raises(UnavailableError, match="did not publish a moment ago"):
            await issuer.identify(accounts.sign("b", "RS256"))
    assert accounts.asked == 1
    clock.now += 10
    assert (await issuer.identify(accounts.sign("b", "RS256"))).identity == "ada@example.com"
    assert accounts.asked == 2


async def test_an_unknown_signing_key_is_refused_after_one_fetch(accounts):
    issuer, stranger = Issuer(AUTH, Clock(), accounts.fetch), Accounts()
    stranger.secrets["x"] = stranger.secrets["a"]
    for _ in range(3):
        with pytest.raises(UnauthenticatedError, match="does not publish"):
            await issuer.identify(stranger.sign("x"))
    assert accounts.asked == 1


async def test_an_issuer_without_the_email_verified_claim_is_logged_once(accounts, caplog):
    issuer = Issuer(AUTH, Clock(), accounts.fetch)
    for verified in (True, "true"):
        await issuer.identify(accounts.sign(email_verified=verified))
    assert not caplog.records
    for _ in range(2):
        await issuer.identify(accounts.sign())
    assert ["no claim email_verified" in line for line in caplog.messages] == [True]


async def test_an_issuer_that_does_not_answer(accounts: Accounts, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    clock, asked = Clock(), []
    issuer = Issuer(AUTH, clock, lambda url: asked.append(url) or accounts.fetch(url))
    accounts.up = False
    for _ in range(40):
        with pytest.raises(UnavailableError, match="no route to host"):
            await issuer.identify(accounts.sign())
        clock.now += 0.25
    assert (len(asked), len(caplog.records)) == (5, 1)
    accounts.up = True
    accounts.names_itself = "https://elsewhere.example"
    with pytest.raises(UnavailableError, match="it calls itself"):
        await issuer.identify(accounts.sign())
    clock.now += 2
    accounts.names_itself, accounts.keys_at = URL, "http://accounts.example/keys"
    with pytest.raises(UnavailableError, match="is not https"):
        await issuer.identify(accounts.sign())
    clock.now += 2
    accounts.keys_at = KEYS
    await issuer.identify(accounts.sign())


async def test_a_new_key_during_an_outage_can_be_retried(accounts):
    clock = Clock()
    issuer = Issuer(AUTH, clock, accounts.fetch)
    await issuer.identify(accounts.sign())
    accounts.secrets["b"], accounts.up = ec.generate_private_key(ec.SECP256R1()), False
    clock.now += 60
    with pytest.raises(UnavailableError, match="no route to host"):
        await issuer.identify(accounts.sign("b"))
    assert await issuer.identify(accounts.sign("a"))
    accounts.up = True
    clock.now += 2
    assert await issuer.identify(accounts.sign("b"))


async def test_a_slow_issuer_holds_up_no_known_key_and_no_caller_cancels_the_fetch(accounts):
    clock, answers = Clock(), threading.Event()
    issuer = Issuer(AUTH, clock, lambda url: answers.wait(30) and accounts.fetch(url))
    answers.set()
    await issuer.identify(accounts.sign())
    answers.clear()
    clock.now += 4_000
    accounts.secrets["b"] = ec.generate_private_key(ec.SECP256R1())
    impatient = asyncio.create_task(issuer.identify(accounts.sign("b")))
    await asyncio.sleep(0)
    assert await issuer.identify(accounts.sign("a"))
    assert accounts.asked == 1
    impatient.cancel()
    answers.set()
    assert await issuer.identify(accounts.sign("b"))
    assert accounts.asked == 2


async def test_requests_to_the_issuer_carry_a_user_agent(accounts):
    agents = []

    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self):
            agents.append(self.headers["User-Agent"])
            self.send_error(503)

    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        serving = asyncio.create_task(asyncio.to_thread(server.handle_request))
        issuer = Issuer(Auth(issuer=f"http://127.0.0.1:{server.server_port}", audience="x"), Clock())
        with pytest.raises(UnavailableError, match="503"):
            await issuer.identify(accounts.sign())
        await serving
    assert [agent.partition("/")[0] for agent in agents] == ["holdfast"]


def test_settings_of_an_issuer() -> None:
    check_issuer(Auth())
    check_issuer(AUTH)
    with pytest.raises(ConfigurationError, match="is not https"):
        check_issuer(Auth(issuer="http://accounts.example", audience="x"))
    with pytest.raises(ConfigurationError, match="audience is missing"):
        check_issuer(Auth(issuer=URL))
