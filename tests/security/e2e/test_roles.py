"""Each grant allows exactly its row of calls, and `view` changes nothing and shows no contents."""

import pytest

import holdfast
from holdfast.errors import PermissionDeniedError
from holdfast.operations.checkup import check_up
from holdfast.rpc.node.caller import Port
from holdfast.v1 import groups_pb2, monitoring_pb2
from tests.security.e2e.access_calls import ADMIN, AUTH, Admin
from tests.security.e2e.every_call import CALLS, Caller, prepare
from tests.support.secure import BILLING, single
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

#: Any grant on a name allows these calls.
TOPIC = "GetTopic GetSchema GetSchedule GetRoute ExplainRoutes"
GROUP = "GetGroup GetInFlight GetLag GetReplay"

FAILURES = "ListStuckRecords DiagnoseGroup ListRetries ListDeadLetters"
PUBLISH = "Publish PublishStream ReportOutbox Delays/Transact"
#: The request of SetSchedule repeats a schedule that exists.
READ = "Replay ReplayMerged FindRecord ListDeadLetters ListChanges ListDelayed SetSchedule TestRoute"
MANAGE_TOPIC = """CreateTopic UpdateTopic CompactTopic DeleteTopic DiscardDeadLetters VerifyArchive
    ForgetRecords SetSchema DeleteSchema SetSchedule PauseSchedule RunSchedule DeleteSchedule DeleteRoute
    Erase PreviewErase"""
MANAGE_GROUP = """SeekGroup PauseGroup DeleteGroup Restore ResolveRecord DiscardDeadLetters StartReplay
    PauseReplay ResumeReplay CancelReplay"""

#: Maps each grant to the calls that release 1.1 serves with it, apart from those that need no grant.
RELEASED = {
    "publish topic:*": (TOPIC, PUBLISH),
    "publish group:*": (GROUP,),
    "publish *": (TOPIC, GROUP, PUBLISH),
    "consume topic:*": (TOPIC, READ),
    "consume group:*": (GROUP, FAILURES, "Settle"),
    "consume *": (TOPIC, GROUP, READ, FAILURES, "Subscribe Receive Settle"),
    "manage topic:*": (TOPIC, MANAGE_TOPIC),
    "manage group:*": (GROUP, MANAGE_GROUP),
}
ADDED = {
    "manage group:*": (FAILURES, "PreviewSeek"),
    "view topic:*": (TOPIC,),
    "view group:*": (GROUP, FAILURES),
    "view *": (TOPIC, GROUP, FAILURES),
}
#: The administrator repeats these calls, because later requests name what they create.
CREATING = ("Routes/SetRoute", "Replays/StartReplay", "Schemas/SetSchema")


@pytest.mark.parametrize("grant", RELEASED | ADDED)
async def test_a_grant_allows_exactly_its_calls(tmp_path, grant):
    listed = " ".join((*RELEASED.get(grant, ()), *ADDED.get(grant, ()))).split()
    expected = {name for name in CALLS if name in listed or name.partition("/")[2] in listed}
    served, writing = set(), set()
    async with single(tmp_path, auth=AUTH) as broker:
        granter = Admin(broker)
        admin, billing = Caller(broker, Port.CERTIFICATE, ADMIN), Caller(broker, Port.CERTIFICATE, BILLING)
        await prepare(admin.client)
        await granter.allow(f"billing {grant}")
        for name, call in CALLS.items():
            before = await broker.bridge.barrier(10)
            if not await billing.refusal(name, call.request):
                served.add(name)
            if await broker.bridge.barrier(10) != before:
                writing.add(name)
            if name in CREATING:
                await admin.answer(name, call.request)
        for each in (granter, admin, billing):
            await each.client.close()
    assert served == expected | {name for name, call in CALLS.items() if call.free}
    if grant.startswith("view"):
        assert not writing & served


async def fail_records(cluster):
    """Give the group `g` a dead letter, a retry and a failure of its filter, which all hold secrets."""
    bus = cluster.admin
    await cluster.topics("in", "dead")
    definition = holdfast.GroupDefinition(topics="in", ordering="key", dead_letter="dead", where="json.n > 0")
    await bus.create_group("g", definition)
    await bus.publish("in", {"n": "secret"}, key="secret")
    for kind in ("reject", "park"):
        await bus.publish("in", {"n": 1, "text": "secret"}, key=f"secret to {kind}")
        (received,) = await bus.receive("g", wait=20)
        await bus.settle(nacks=[holdfast.Nack(received.token, "secret error", kind)])


async def test_no_call_shows_a_viewer_a_key_a_value_or_an_error(tmp_path):
    requests = [
        *((name, call.request) for name, call in CALLS.items()),
        ("Monitoring/GetSummary", monitoring_pb2.GetSummaryRequest(failures_only=True)),
        ("Groups/ListDeadLetters", groups_pb2.ListDeadLettersRequest(topic="dead", brief=True)),
    ]
    async with secured(tmp_path) as cluster:
        await fail_records(cluster)
        await cluster.allow("billing", "view *")
        viewer = Caller(cluster.broker, Port.CERTIFICATE, BILLING)

        async def revealing():
            return {name for name, it in requests if "secret" in str(await viewer.answer(name, it))}

        assert await revealing() == set()
        await cluster.allow("billing", "consume topic:in")
        lists = {"Groups/ListRetries", "Groups/ListDeadLetters", "Monitoring/ListStuckRecords"}
        assert await revealing() >= lists
        await viewer.client.close()


async def test_doctor_checks_everything_for_a_viewer(tmp_path):
    async with secured(tmp_path) as cluster:
        await fail_records(cluster)
        viewer = await cluster.as_("ada", "view *")
        seen, whole = [
            {it.kind for it in (await check_up(bus, limit=10, whole=True)).findings}
            for bus in (viewer, cluster.admin)
        ]
        assert seen == whole
        with pytest.raises(PermissionDeniedError, match="may not consume group g"):
            await viewer.receive("g")


async def test_the_trail_undoes_a_grant_of_view(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.allow("ada", "view *")
        (change,) = await cluster.admin.changes(limit=1)
        assert change.after == {"grants": ["ada view *"]}
        assert change.undo == ("holdfast auth disallow ada view '*'",)
