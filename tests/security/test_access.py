"""Who calls, and whether they may: tokens, certificates, refusals and the trail, without a network."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.results import LevelStatus, Progress, Role
from holdfast.common import tokens
from holdfast.errors import (
    FailedPreconditionError,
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
from holdfast.rpc.services.admin.access import AccessService
from holdfast.rpc.settings import Auth, Tls
from holdfast.storage.configuration import StoredConfiguration, write_applied
from holdfast.v1 import access_pb2, log_pb2
from tests.support import rpc_fakes
from tests.support.access_kit import grants
from tests.support.clocks import in_virtual_time
from tests.support.rpc_fakes import FakeEngine, make_node, raise_level

from .kit import AUTHORITY, Clock, called, change, make_engine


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


async def test_below_level_11_view_is_neither_granted_nor_advised() -> None:
    engine = make_engine()
    content = Configuration((Member("n1"),), 10, "1.1.0").encode()
    write_applied(engine.store.writer(), StoredConfiguration(2, content))
    engine.store.commit()
    node = make_node(engine, auth=Auth(required=True, admins="root"))
    CALLER.set(Caller("ada", "certificate"))
    with pytest.raises(PermissionDeniedError, match="holdfast auth allow ada consume group:g"):
        await node.policy.demand((Need("view", "group", "g"),))
    request = access_pb2.AllowRequest(grants=grants("ada view *"))
    with pytest.raises(FailedPreconditionError, match=r"view needs feature level 11.*cluster upgrade"):
        await AccessService(node).allow(request, 5)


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


async def test_a_broker_that_is_behind_asks_for_the_feature_level_before_it_refuses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    engine = rpc_fakes.make_engine()
    node = rpc_fakes.make_node(engine)
    node.level = level_of(engine, lambda: LevelStatus(1, 3, rises_at_us=1))
    service = AccessService(node)
    revoke = access_pb2.RevokeTokenRequest(id="a" * 12)
    with pytest.raises(FailedPreconditionError, match="need feature level 3"):
        await service.revoke_token(revoke, 5)

    async def barrier(timeout: float) -> int:
        raise_level(engine)
        return 1

    monkeypatch.setattr(engine.bridge, "barrier", barrier)
    assert await service.revoke_token(revoke, 5) == access_pb2.RevokeTokenResponse()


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


@in_virtual_time
async def test_an_upgrade_is_waited_for_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.rpc.node.feature_level._RISES_S", 0.1)
    engine, looks = rpc_fakes.make_engine(), []

    def status() -> LevelStatus:
        looks.append(None)
        return LevelStatus(2, 3)

    auditor = Auditor(engine.bridge, Trail(engine.store, Clock(), "n1", level_of(engine, status)))
    seen = []
    for name in ("a", "b"):
        op = log_pb2.Op()
        op.create_topic.name, op.create_topic.partitions = name, 1
        await auditor.submit(AuditEvent("create topic", f"topic:{name}"), op, 5)
        seen.append(len(looks))
    assert seen[0] == seen[1] > 1
    assert auditor.encode(AuditEvent("x", "y"), op) == encode_op(op)


async def test_short_deadlines_do_not_restart_the_wait_for_an_upgrade(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 0.0

    async def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds
        if now % 1 < seconds:  # the deadline of a caller is over
            raise TimeoutError

    monkeypatch.setattr(
        "holdfast.rpc.node.feature_level.asyncio",
        SimpleNamespace(sleep=sleep, get_running_loop=lambda: clock),
    )
    clock = SimpleNamespace(time=lambda: now)
    level = level_of(rpc_fakes.make_engine(), lambda: LevelStatus(2, 3))
    for _ in range(4):
        with pytest.raises(TimeoutError):
            await level.wait()
    with contextlib.suppress(TimeoutError):
        await level.wait()
    await level.wait()
    assert now < 6
