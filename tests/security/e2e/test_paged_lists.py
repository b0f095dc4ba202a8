"""What a caller may not see changes no page, cursor, count or error of any paged list."""

from __future__ import annotations

from importlib import import_module
from pkgutil import iter_modules

import grpc
import pytest
from google.protobuf import json_format, message_factory

import holdfast
import holdfast.v1
from holdfast.rpc.features.routes import service as routes
from holdfast.rpc.features.timers import service as timers
from holdfast.rpc.node.caller import Port
from holdfast.rpc.services.groups import replays
from tests.support.secure import BILLING, client
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

#: The hidden names sort before, between and behind the visible ones.
VISIBLE = ["b.own", "d.own", "f.own"]
HIDDEN = ["a.secret", "c.secret", "e.secret", "g.secret", "h.secret"]
#: The caller has no grant for this topic, to which the hidden groups send their dead letters.
DEAD = "guessed.dead"
#: The fields by which a request continues or cuts a list, and those by which a response says where to go on.
PAGING_FIELDS = {"after", "page", "page_token", "page_size", "cursor", "skip", "limit"}
CURSORS = {"next": "after", "next_page": "page"}
#: These fields change with time, or with every write to the cluster.
VOLATILE = {"as_of_us", "applied_index"}

#: The requests for each list. The test adds a limit and follows the cursors.
REQUESTS = {
    "Archive/ListUnknownObjects": [{}],
    "Changes/ListChanges": [{}, {"name": "b.own"}, {"name": "a.secret"}],
    "Delays/ListDelayed": [{"topic": "b.own"}, {"topic": DEAD}],
    "Groups/DiscardDeadLetters": [{"topic": DEAD}],
    "Groups/GetLag": [{}, {"group": "b.own"}, {"after": "c.secret/4/0"}, {"after": "d.own"}],
    "Groups/ListDeadLetters": [{"topic": DEAD}, {"topic": "b.own"}],
    "Groups/ListGroups": [{}, {"after": "c.secret"}, {"after": "f.own"}],
    "Groups/ListRetries": [{"group": "b.own"}, {"group": "b.own", "replay": "a.secret"}],
    "Groups/RedriveDeadLetters": [{"topic": DEAD}],
    "Monitoring/GetSummary": [
        *({"skip": skip} for skip in range(5)),
        {"contains": "secret"},
        {"topic": "a.secret"},
        {"failures_only": True},
    ],
    "Monitoring/ListStuckRecords": [{"group": "b.own"}],
    "Replays/ListReplays": [{}, {"group": "a.secret"}],
    "Routes/ListRoutes": [{}],
    "Schedules/ListSchedules": [{}],
}


def paged_methods():
    """Find the methods of all proto files whose requests can cut or continue a list."""
    names = [each.name for each in iter_modules(holdfast.v1.__path__) if each.name.endswith("_pb2")]
    return {
        f"{service.name}/{method.name}": method
        for name in names
        for service in import_module(f"holdfast.v1.{name}").DESCRIPTOR.services_by_name.values()
        for method in service.methods
        if PAGING_FIELDS & set(method.input_type.fields_by_name)
        or {*CURSORS, "next_page_token", "more"} & set(method.output_type.fields_by_name)
    }


async def create(admin, names, **options):
    for name in names:
        await admin.create_topic(name, partitions=1)
        await admin.create_topic(f"{name}.copy", partitions=1)
        await admin.create_group(name, holdfast.GroupDefinition(topics=[name], **options))
        await admin.set_route(name, name, to=f"{name}.copy")
        await admin.set_schedule(name, name, 1, cron="0 0 29 2 *")
        await admin.start_replay(name, group=name, start="earliest")


async def read_pages(channel, method, fields):
    """Return all responses to a request with pages of one item, or the error with its details."""
    request = message_factory.GetMessageClass(method.input_type)(**fields)
    if "limit" in method.input_type.fields_by_name:
        request.limit = 1
    path = f"/{method.containing_service.full_name}/{method.name}"
    parse = message_factory.GetMessageClass(method.output_type).FromString
    pages = []
    try:
        while True:
            # On the wire, a single response is a stream of one message.
            async for page in channel.unary_stream(path, None, parse)(
                request.SerializeToString(), timeout=30
            ):
                shown = json_format.MessageToDict(page, preserving_proto_field_name=True)
                pages.append({name: value for name, value in shown.items() if name not in VOLATILE})
            cursor = {CURSORS[name]: getattr(page, name) for name in CURSORS if pages and name in pages[-1]}
            if not cursor:
                return pages
            request.MergeFrom(type(request)(**cursor))
    except grpc.aio.AioRpcError as error:
        return [
            *pages,
            (error.code(), error.details(), error.trailing_metadata().get("grpc-status-details-bin")),
        ]


async def read_everything(callers):
    return {
        (caller, name, str(fields)): await read_pages(connection.channel, method, fields)
        for caller, connection in callers.items()
        for name, method in paged_methods().items()
        for fields in REQUESTS[name]
    }


def test_every_paged_list_has_requests():
    assert set(REQUESTS) == set(paged_methods())


async def test_hidden_names_change_no_page_cursor_count_or_error(tmp_path, monkeypatch):
    monkeypatch.setattr(routes, "_PAGE", 1)
    monkeypatch.setattr(replays, "_PAGE", 1)
    monkeypatch.setattr(timers, "_PAGE_ROWS", 1)
    async with secured(tmp_path) as cluster:
        await cluster.allow("billing", "consume *.own*")
        await create(cluster.admin, VISIBLE)
        callers = {
            "billing": client(cluster.broker, Port.CERTIFICATE, BILLING),
            "anonymous": client(cluster.broker, Port.TLS),
        }
        try:
            before = await read_everything(callers)
            await cluster.topics(DEAD)
            await create(cluster.admin, HIDDEN, dead_letter=DEAD)
            after = await read_everything(callers)
        finally:
            for caller in callers.values():
                await caller.close()
    assert {key: pages for key, pages in after.items() if pages != before[key]} == {}
    for name in (
        "Groups/ListGroups",
        "Groups/GetLag",
        "Replays/ListReplays",
        "Routes/ListRoutes",
        "Schedules/ListSchedules",
    ):
        pages = after["billing", name, "{}"]
        assert len(pages) == len(VISIBLE)
        assert all(own in str(page) for own, page in zip(VISIBLE, pages, strict=True))
