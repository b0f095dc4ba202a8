"""Who calls, and whether they may: tokens, certificates, refusals and the trail, without a network."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.cluster.levels import LATEST
from holdfast.cluster.results import LevelStatus, Progress, Role
from holdfast.common import tokens
from holdfast.errors import (
    InvalidArgumentError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)
from holdfast.rpc.access.audit import AuditEvent, Auditor, Trail
from holdfast.rpc.access.identify import Identifier, passed_on
from holdfast.rpc.access.policy import ADMINISTER, Need, Policy, refusal
from holdfast.rpc.access.refusals import Refusals
from holdfast.rpc.access.tokens import TokenBook
from holdfast.rpc.node.caller import CALLER, NOBODY, Caller, Port, at_callers_port, at_port
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.settings import Auth, Tls
from holdfast.v1 import access_pb2, log_pb2
from tests.support.rpc_fakes import FakeEngine, make_engine

from .kit import AUTHORITY, Clock, called, change


def level_of(engine: FakeEngine, status: Callable[[], LevelStatus]) -> FeatureLevel:
    return FeatureLevel(engine.store, status, lambda: engine.bridge.barrier(5))


async def add_token(engine: FakeEngine, identity: str = "shop", **more: Any) -> str:
    text = tokens.make()
    made = tokens.parse(text)
    assert made is not None
    row = log_pb2.TokenRow(id=made.id, secret_hash=made.secret_hash, identity=identity, **more)
    await change(engine, add_token=row)
    return text


def hear(engine: FakeEngine, leader: str | None) -> None:
    progress = engine.progress()
    role = Role.LEADER if leader else Role.FOLLOWER
    engine.bridge.report((), Progress(*progress_of(progress, role, leader)))


def progress_of(progress: Progress, role: Role, leader: str | None) -> tuple[Any, ...]:
    return (
        progress.applied_index,
        progress.commit_index,
        progress.term,
        role,
        leader,
        frozenset(),
        progress.visible_index,
        progress.topics_index,
        frozenset(),
        progress.access_index,
    )


async def test_tokens_are_refused_by_a_broker_that_is_cut_off() -> None:
    engine, clock = make_engine(), Clock()
    book = TokenBook(engine.store, engine.bridge, clock, offline_s=30)
    text = await add_token(engine)
    assert (await book.identify(text)).identity == "shop"
    hear(engine, None)
    clock.now += 29
    assert (await book.identify(text)).identity == "shop"
    clock.now += 1
    with pytest.raises(UnavailableError, match="has not heard from the cluster's leader for 30 s"):
        await book.identify(text)
    hear(engine, "n1")
    before = engine.barriers
    assert (await book.identify(text)).identity == "shop"
    assert engine.barriers == before + 1  # what was revoked meanwhile is known here before any token counts
    book.close()


async def test_a_token_ends_at_its_time() -> None:
    engine, clock = make_engine(), Clock()
    book = TokenBook(engine.store, engine.bridge, clock, offline_s=30)
    text = await add_token(engine, expires_at_us=clock.wall_us() + 5)
    assert (await book.identify(text)).identity == "shop"
    clock.now += 1
    with pytest.raises(UnauthenticatedError, match="has expired"):
        await book.identify(text)
    book.close()


async def test_callers_are_identified_by_certificate_or_token() -> None:
    engine = make_engine()
    book = TokenBook(engine.store, engine.bridge, Clock(), offline_s=30)
    identify = Identifier(Tls(), lambda: ("n1", "n2"), book, None).identify
    billing, broker = AUTHORITY.issue_client("billing").cert, AUTHORITY.issue_broker("n2").cert
    assert await identify(called(tls=False)) is NOBODY
    assert (await identify(called())).port is Port.TLS
    assert await identify(called(billing)) == Caller("billing", "certificate", Port.CERTIFICATE)

    CALLER.set(Caller("Zoë, née X", "token", Port.TLS))
    passed = {key.replace("-", "_"): value for key, value in passed_on("n2")}
    assert all(value.isascii() for value in passed.values())
    assert await identify(called(broker, **passed)) == CALLER.get()
    # Nobody else speaks for others, and whom nobody knows stays unknown on the way.
    assert (await identify(called(billing, **passed))).identity == "billing"
    assert (await identify(called(AUTHORITY.issue_client("n2").cert, **passed))).identity == "n2"
    CALLER.set(NOBODY)
    assert await identify(called(broker, holdfast_forwarded_by="n2")) is NOBODY
    stranger = AUTHORITY.issue_broker("n9").cert
    with pytest.raises(UnauthenticatedError, match="'n9' forwarded a call, but is not a broker"):
        await identify(called(stranger, holdfast_forwarded_by="n9"))
    with pytest.raises(UnauthenticatedError, match="takes `Bearer`"):
        await identify(called(authorization="Basic x"))
    book.close()


def test_addresses_are_of_the_callers_port() -> None:
    assert at_port("h:7450", Port.CERTIFICATE) == "h:7453"
    assert at_port("[::1]:7450", Port.TLS) == "[::1]:7452"
    assert at_port("", Port.TLS) == ""
    assert at_callers_port("h:7450") == "h:7450"


async def test_grants_count_as_soon_as_they_are_in_the_log() -> None:
    engine = make_engine()
    policy = Policy(engine.store, engine.bridge, Auth(required=True, admins="root"))
    CALLER.set(Caller("billing", "certificate"))
    need = Need("publish", "topic", "orders.eu")
    with pytest.raises(PermissionDeniedError) as caught:
        await policy.demand((need,))
    assert caught.value.metadata == {"identity": "billing", "action": "publish", "resource": "orders.eu"}
    grant = access_pb2.Grant(identity="billing", action=access_pb2.ACTION_PUBLISH, pattern="orders.*")
    await change(engine, allow=[grant])
    await policy.demand((need,))
    assert policy.may_publish("orders.eu")
    await change(engine, disallow=[grant])
    await policy.catch_up()
    assert not policy.may_publish("orders.eu")
    assert policy.allows("root", ADMINISTER)


async def test_a_cluster_without_an_administrator_says_how_to_name_one() -> None:
    engine = make_engine()
    policy = Policy(engine.store, engine.bridge, Auth(required=True))
    CALLER.set(Caller("ann", "certificate"))
    need = Need("manage", "topic", "orders")
    with pytest.raises(PermissionDeniedError, match=r"Nobody is an administrator yet: .* auth\.admins"):
        await policy.demand((need,))
    grants = [access_pb2.Grant(identity="bob", action=action, pattern="*") for action in (1, 2)]
    await change(engine, allow=grants)
    with pytest.raises(PermissionDeniedError, match="Nobody"):
        await policy.demand((need,))
    await change(engine, allow=[access_pb2.Grant(identity="bob", action=3, pattern="*")])
    with pytest.raises(PermissionDeniedError, match=r"an administrator can allow it: [^.]*$"):
        await policy.demand((need,))


async def test_concurrent_refusals_ask_the_leader_once() -> None:
    engine, clock = make_engine(), Clock()
    policy = Policy(engine.store, engine.bridge, Auth(required=True))
    book = TokenBook(engine.store, engine.bridge, clock, offline_s=30)
    await book.identify(await add_token(engine))
    before = engine.barriers
    tries = [policy.demand((Need("publish", "topic", f"t{number}"),)) for number in range(50)]
    refused = await asyncio.gather(*tries, return_exceptions=True)
    assert {type(error) for error in refused} == {UnauthenticatedError}
    assert engine.barriers == before + 1
    refused = await asyncio.gather(*(book.identify(tokens.make()) for _ in range(50)), return_exceptions=True)
    assert {type(error) for error in refused} == {UnauthenticatedError}
    assert engine.barriers == before + 2
    book.close()


async def test_no_identity_may_publish_to_the_audit_topic() -> None:
    engine = make_engine()
    policy = Policy(engine.store, engine.bridge, Auth(required=True, admins="root"))
    CALLER.set(Caller("root", "certificate"))
    assert policy.may_publish("t")
    assert not policy.may_publish("holdfast.audit")
    with pytest.raises(PermissionDeniedError, match="only the brokers write to"):
        await policy.demand((Need("publish", "topic", "holdfast.audit"),))


def test_a_refusal_advises_a_valid_grant_for_a_pattern_with_a_question_mark() -> None:
    assert refusal("ada", Need("consume", "topic", "eu-?")).message.endswith("allow ada consume 'topic:eu-*'")


def test_a_refusal_quotes_shell_characters_in_its_advice() -> None:
    error = refusal("Zoë X", Need("manage", "cluster", "*"))
    assert error.message.endswith("holdfast auth allow 'Zoë X' manage '*'")
    assert isinstance(refusal("anonymous", Need("consume", "topic", "t")), UnauthenticatedError)


def test_each_cause_is_logged_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    clock, events = Clock(), []
    refusals = Refusals(clock, events.append)
    error = refusal("billing", Need("publish", "topic", "t"))
    for _ in range(1_000):
        refusals.hear(error)
        refusals.look()
    assert len(caplog.records) == 1
    clock.now += 60
    refusals.look()
    assert caplog.records[1].getMessage().startswith("refused 999 more times: billing may not publish to t")
    clock.now += 60
    refusals.look()
    caplog.clear()
    for number in range(1_000):
        refusals.hear(UnauthenticatedError(f"token {number}"), f"ipv4:10.0.0.5:{number}")
    assert len(caplog.records) == 101
    assert caplog.records[0].getMessage() == "refused: token 0 (from 10.0.0.5)"
    assert len(events) == 2_000


async def test_long_details_are_left_out_of_the_trail_but_grants_are_not() -> None:
    engine = make_engine()
    level = level_of(engine, lambda: LevelStatus(LATEST, LATEST))
    auditor = Auditor(engine.bridge, Trail(engine.store, Clock(), "n1", level))
    op = log_pb2.Op()
    op.delete_topic.name = "t"
    long = {"places": ["x" * 100] * 1_000}
    assert len(auditor.encode(AuditEvent("restore", "group:g", long), op)) < 2_000
    with pytest.raises(InvalidArgumentError, match="split the change into several"):
        auditor.encode(AuditEvent("allow", "identity:x", long, whole=True), op)
