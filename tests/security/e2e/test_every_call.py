"""Every call of every service, for each kind of caller and each missing grant."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.process.node_services import RULES
from holdfast.v1 import (
    access_pb2,
)
from tests.security.e2e.every_call import CALLS, REFUSED, Caller, methods, prepare
from tests.support.access_kit import ACTIONS
from tests.support.secure import AUTHORITY, BILLING, single, three

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

ADMIN = AUTHORITY.issue_client("admin")


def test_every_method_has_a_rule() -> None:
    paths = {f"/{method.containing_service.full_name}/{method.name}" for method in methods().values()}
    assert set(RULES) == paths
    assert set(CALLS) == set(methods())


def to_grants(words: Iterable[str], identity: str = "billing") -> list[access_pb2.Grant]:
    found = []
    for each in words:
        action, pattern = each.split()
        found.append(access_pb2.Grant(identity=identity, action=ACTIONS[action], pattern=pattern))
    return found


@asynccontextmanager
async def started(where: str, folder: Path) -> AsyncIterator[Broker]:
    """A broker that leads, or one that passes calls on to its leader."""
    auth = {"required": True, "admins": "admin"}
    if where == "leader":
        async with single(folder, auth=auth) as broker:
            yield broker
        return
    async with three(folder, auth=auth) as brokers:
        yield next(each for each in brokers if each.bridge.progress.leader_id != each.settings.node_id)


@pytest.mark.release(but=["leader"])
@pytest.mark.parametrize("where", ["leader", "follower"])
async def test_each_missing_grant_is_named(where: str, tmp_path: Path) -> None:
    async with started(where, tmp_path) as broker:
        admin, billing = Caller(broker, Port.CERTIFICATE, ADMIN), Caller(broker, Port.CERTIFICATE, BILLING)
        strangers = [Caller(broker, Port.PLAIN), Caller(broker, Port.TLS)]
        await prepare(admin.client)
        wrong = []
        for name, (request, grants, free) in CALLS.items():
            for stranger in strangers:
                refused = await stranger.refusal(name, request)
                if (refused is None) != (free == "everybody") or (refused or REFUSED)[0] not in REFUSED:
                    wrong.append(f"{name}: {refused} for a stranger")
            if free:
                if refused := await billing.refusal(name, request):
                    wrong.append(f"{name}: {refused} for a known caller")
                continue
            for missing in grants:
                others = to_grants(each for each in grants if each != missing)
                if name.startswith(("Routes", "Schedules", "Replays")):
                    # A caller without any grant is not told which grant a stored name takes.
                    others += to_grants(["publish elsewhere"])
                if others:
                    await admin.access.Allow(access_pb2.AllowRequest(grants=others), timeout=10)
                refused = await billing.refusal(name, request)
                action, pattern = missing.split()
                expected = {
                    "identity": "billing",
                    "action": action,
                    "resource": pattern.rpartition(":")[2],
                }
                if name.endswith("DeadLetters") and action != "publish":
                    expected["resource"] = request.topic  # The group is hidden from a caller without a grant.
                if refused is None or refused[0] != "PERMISSION_DENIED":
                    wrong.append(f"{name}: {refused} without {missing}")
                elif refused[1] != expected and name not in ("Topics/GetTopic", "Schedules/GetSchedule"):
                    wrong.append(f"{name}: {json.dumps(refused[1])} without {missing}")
                if others:
                    await admin.access.Disallow(access_pb2.DisallowRequest(grants=others), timeout=10)
            given = to_grants(grants)
            await admin.access.Allow(access_pb2.AllowRequest(grants=given), timeout=10)
            if refused := await billing.refusal(name, request):
                wrong.append(f"{name}: {refused} with {grants}")
            await admin.access.Disallow(access_pb2.DisallowRequest(grants=given), timeout=10)
            if refused := await admin.refusal(name, request):
                wrong.append(f"{name}: {refused} for an administrator")
        for caller in (admin, billing, *strangers):
            await caller.client.close()
        assert not wrong, "\n".join(wrong)
