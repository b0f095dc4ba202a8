"""A caller without any grant learns no names and changes nothing, whichever call it makes."""

import asyncio
import re
import urllib.request
from functools import partialmethod
from pathlib import Path

import pytest
import yaml

from holdfast.chaos.ports import free_ports
from holdfast.rpc.node.caller import Port
from holdfast.rpc.telemetry.source import GaugeSource
from holdfast.settings.groups import MAX_UNACKED_FAR
from holdfast.v1 import access_pb2, bus_pb2, groups_pb2, monitoring_pb2, topics_pb2
from tests.security.e2e.access_calls import ADMIN, AUTH, Admin
from tests.security.e2e.every_call import CALLS, Caller, methods, prepare
from tests.support.secure import BILLING, single

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

DOCS = Path(__file__).parents[3] / "docs"
#: The figures in these answers change by themselves, so only their texts are compared.
MEASURED = ("Cluster/GetStatus", "EventBus/GetCut", "Monitoring/GetActivity")
#: The answers to these requests could depend on stored names in ways that the usual requests do not reach.
MORE = [
    *(
        ("Access/CheckAccess", access_pb2.CheckAccessRequest(action=action, resource=name))
        for action in access_pb2.Action.values()
        for name in ("in", "g")
    ),
    *(
        (name, type(CALLS[name].request)(identity=identity))
        for name in ("Access/ListGrants", "Access/ListTokens")
        for identity in ("x", "billing", "anonymous")
    ),
    ("Monitoring/GetSummary", monitoring_pb2.GetSummaryRequest(topic="in")),
    ("Monitoring/GetSummary", monitoring_pb2.GetSummaryRequest(failures_only=True)),
    ("Monitoring/ReportOutbox", monitoring_pb2.ReportOutboxRequest(table="t", topic="*", age_seconds=9999)),
    ("Topics/CreateTopic", topics_pb2.CreateTopicRequest(name="in", if_not_exists=True)),
    # This limit is valid only for a group that has a filter.
    (
        "Groups/PutGroup",
        groups_pb2.PutGroupRequest(
            name="made", definition={"topics": ["in"], "max_unacked": MAX_UNACKED_FAR}
        ),
    ),
]


def requests():
    """Yield each call's usual request, an empty one, and the usual one without each of its fields."""
    for name in methods():
        usual = CALLS[name].request
        yield name, usual
        yield name, type(usual)()
        for field, _ in usual.ListFields():
            partial = type(usual)()
            partial.CopyFrom(usual)
            partial.ClearField(field.name)
            if partial.ByteSize():
                yield name, partial
    yield from MORE


async def create_names(admin):
    """Create everything that the requests name, and give the brokers something to report about it."""
    await prepare(admin.client)
    for name in ("new", "none"):
        await admin.client.create_topic(name)
    filtered = bus_pb2.GroupDefinition(topics=["in"], where="key == 'a'")
    made = [
        *(
            ("Groups/PutGroup", groups_pb2.PutGroupRequest(name=it, definition=filtered))
            for it in ("made", "none")
        ),
        ("Monitoring/ReportOutbox", monitoring_pb2.ReportOutboxRequest(table="rows", topic="in", rows=1)),
    ]
    usual = (
        "Routes/SetRoute Replays/StartReplay Access/Allow Access/AddToken Quotas/SetQuota EventBus/Publish "
        "Schemas/SetSchema"
    )
    for name, request in (*made, *((name, CALLS[name].request) for name in usual.split())):
        answer = await admin.answer(name, request)
        assert answer.code == "OK", (name, answer)


def paging_series(port):
    """Return the series that critical alerts read, directly or through recording rules, but no ages."""
    groups = yaml.safe_load((DOCS / "telemetry/alerts.yml").read_text())["groups"]
    rules = [rule for group in groups for rule in group["rules"]]
    read = " ".join(it["expr"] for it in rules if "record" in it or it["labels"]["severity"] == "critical")
    names = set(re.findall(r"holdfast_\w+", read))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/metrics", timeout=20) as page:
        lines = page.read().decode().splitlines()
    found = dict(line.rsplit(" ", 1) for line in lines if re.match(r"\w*", line)[0] in names)
    assert found
    # The series of a new group appear late, with the value 0.
    return {it: None if "_seconds" in it else value for it, value in found.items() if float(value)}


async def ask_everything(broker, callers, port):
    """Return the answers to all requests of all callers, and check that the calls have changed nothing."""
    await broker.bridge.barrier(10)
    before = broker.bridge.progress.applied_index, await asyncio.to_thread(paging_series, port)
    answers = {}
    for who, caller in callers.items():
        asked = list(requests())
        for at in range(0, len(asked), 20):
            some = asked[at : at + 20]
            found = await asyncio.gather(*(caller.answer(*each) for each in some))
            answers.update(
                {(who, name, str(it)): answer for (name, it), answer in zip(some, found, strict=True)}
            )
    await broker.bridge.barrier(10)
    assert (broker.bridge.progress.applied_index, await asyncio.to_thread(paging_series, port)) == before
    return answers


def comparable(name, answer):
    if name in MEASURED and answer.code == "OK":
        return set(re.findall(r'^ *\w+: ".*"$', str(answer.content), re.MULTILINE))
    if name in ("Groups/GetLag", "Monitoring/GetSummary") and answer.code == "OK":
        return re.sub(r"(as_of_us|applied_index): \d+\n", "", str(answer.content))
    return answer


def listed_in_manual():
    """Return the calls that the manual allows to each kind of caller without a grant."""
    text = (DOCS / "operate/permissions.md").read_text().partition("### Calls without a grant")[2]
    rows = [line for line in text.partition("\n### ")[0].splitlines() if line.startswith("| ")][1:]
    allowed = {"anonymous": set(), "billing": set()}
    for row in rows:
        for who in allowed if row.startswith("| everybody") else ["billing"]:
            allowed[who].update(re.findall(r"`([A-Z]\w+)`", row))
    return allowed


async def test_no_call_without_a_grant_reveals_a_name_or_changes_anything(tmp_path, monkeypatch):
    monkeypatch.setattr(GaugeSource, "__init__", partialmethod(GaugeSource.__init__, max_age_s=0))
    (port,) = free_ports(1)
    telemetry = {"enabled": True, "prometheus": f"127.0.0.1:{port}"}
    async with single(tmp_path, auth=AUTH, telemetry=telemetry) as broker:
        admin = Caller(broker, Port.CERTIFICATE, ADMIN)
        callers = {
            "anonymous": Caller(broker, Port.TLS),
            "billing": Caller(broker, Port.CERTIFICATE, BILLING),
        }
        try:
            missing = await ask_everything(broker, callers, port)
            await create_names(admin)
            existing = await ask_everything(broker, callers, port)
        finally:
            for caller in (admin, *callers.values()):
                await caller.client.close()
    differing = [
        f"{key}: {answer} or {existing[key]}"
        for key, answer in missing.items()
        if comparable(key[1], answer) != comparable(key[1], existing[key])
    ]
    assert not differing, "\n".join(differing)
    served = {who: set() for who in callers}
    for (who, name, _), answer in existing.items():
        if answer.code == "OK":
            served[who].add(name.partition("/")[2])
    for who, listed in listed_in_manual().items():
        assert served[who] == listed, who


async def test_some_grant_shows_that_a_name_is_unknown_and_a_publish_grant_lets_a_relay_report(tmp_path):
    async with single(tmp_path, auth=AUTH) as broker:
        admin, billing = Admin(broker), Caller(broker, Port.CERTIFICATE, BILLING)
        reports = [monitoring_pb2.ReportOutboxRequest(table="rows", topic=it, rows=1) for it in ("", "*")]
        await admin.allow("billing consume elsewhere")
        for name, call in CALLS.items():
            if re.fullmatch(r"(Routes|Schedules|Replays)/(?!Set|Start|List|Explain|Test)\w+", name):
                assert (await billing.answer(name, call.request)).code == "NOT_FOUND", name
        for report in reports:
            assert (
                "holdfast auth allow billing publish"
                in (await billing.answer("Monitoring/ReportOutbox", report)).message
            )
        await admin.allow("billing publish orders")
        for report in reports:
            assert (await billing.answer("Monitoring/ReportOutbox", report)).code == "OK"
        await admin.client.close()
        await billing.client.close()
