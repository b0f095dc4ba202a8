"""Reservations for large requests: the service alone, and with the real client."""

from __future__ import annotations

import pytest

import holdfast
from holdfast.client.publishing.reservations import Reservations
from holdfast.common.priorities import Priority
from holdfast.common.reservations import LARGE_BYTES
from holdfast.errors import OverloadedError
from holdfast.rpc.node.events import ReservationEnded
from holdfast.rpc.overload.load_shedding import LoadShedder
from holdfast.rpc.runtime.intake import Intake, Ticket
from holdfast.rpc.services.publish import bus_publish, reservation
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2, records_pb2, topics_pb2
from tests.support.rpc_fakes import Served, make_engine
from tests.support.waiting import eventually

SIZE = 1000


class Shedder(LoadShedder):
    """Refuses the next `refusals` requests, and is overloaded when a test says so."""

    overloaded = True
    refusals = 0

    def enter(self, size, priority, own=None):
        return not self.refusals and super().enter(size, priority, own)

    async def wait(self, *args, **kwargs):
        self.refusals -= 1
        raise OverloadedError("full", retry_after_ms=1, metadata={"cause": "load"})


@pytest.fixture
def shedder(monkeypatch):
    monkeypatch.setattr(reservation, "HELD_S", 60.0)
    return Shedder(100, 48 << 20)


@pytest.fixture
def events():
    return []


@pytest.fixture
async def call(shedder, events):
    async with Served(make_engine(), emit=events.append, shedder=shedder) as served:
        for name in ("t", "other"):
            await served.topics.CreateTopic(topics_pb2.CreateTopicRequest(name=name, partitions=1))
        call = served.bus.PublishStream()
        yield call
        call.cancel()


async def ask(call, topic="t", value=None, **fields):
    records = [] if value is None else [records_pb2.Record(value=value)]
    await call.write(
        bus_pb2.PublishRequest(topic=topic, records=records, request_id=7, takes_refusals=True, **fields)
    )
    return await call.read()


async def test_reservations_are_wanted_from_a_refusal_until_the_overload_ends(call, shedder):
    assert not (await ask(call, value=b"v")).reserve_first
    shedder.refusals = 1
    assert (await ask(call, value=b"v")).reserve_first
    assert (await ask(call, value=b"v", resumes=True)).reserve_first
    shedder.overloaded = False
    assert not (await ask(call, value=b"v")).reserve_first


async def test_a_broker_with_many_streams_wants_a_reservation_for_an_unexpected_large_request(shedder):
    shedder.overloaded = False
    async with Served(make_engine(), shedder=shedder) as served:
        await served.topics.CreateTopic(topics_pb2.CreateTopicRequest(name="t", partitions=1))
        call = served.bus.PublishStream()
        served.admission.streams += 47
        assert not (await ask(call, value=b"v")).reserve_first
        served.admission.streams += 1
        assert (await ask(call, value=b"v")).reserve_first
        assert not (await ask(call, reserve_bytes=2 * LARGE_BYTES)).reserve_first
        assert not (await ask(call, value=bytes(LARGE_BYTES))).reserve_first
        asked = [(await ask(call, value=b"v")).reserve_first for _ in range(reservation.SMALL_IN_A_ROW)]
        assert asked == [False] * (reservation.SMALL_IN_A_ROW - 1) + [True]
        limits = topics_pb2.TopicLimits(priority=records_pb2.PRIORITY_CRITICAL)
        await served.topics.CreateTopic(
            topics_pb2.CreateTopicRequest(name="urgent", partitions=1, limits=limits)
        )
        assert not (await ask(call, "urgent", value=b"v")).reserve_first
        call.cancel()


async def test_a_client_that_always_has_a_reservation_pending_stops_when_the_overload_ends(call, shedder):
    client = Reservations()
    client.wanted = True
    request = bus_pb2.PublishRequest(topic="t", request_id=7, batches=[{"batch": bytes(LARGE_BYTES)}])

    async def write(message):
        if len(message) < LARGE_BYTES:
            await call.write(bus_pb2.PublishRequest.FromString(message))
            client.on_response(await call.read())

    for overloaded in (True, False):
        shedder.overloaded = overloaded
        await client.write(request.SerializeToString(), write)
        assert client.wanted == overloaded


@pytest.mark.parametrize(("sent", "refunds"), [(None, 0), (b"smaller", 0), (b"v" * SIZE, 1)])
async def test_only_a_late_request_gets_the_quota_of_its_reservation_back(
    call, shedder, monkeypatch, sent, refunds
):
    refunded = []
    monkeypatch.setattr(Ticket, "refund", lambda _: refunded.append(True))
    monkeypatch.setattr(reservation, "HELD_S", 0.0)
    records = [records_pb2.Record(value=b"v" * SIZE)]
    size = bus_pb2.PublishRequest(topic="t", records=records, request_id=7, takes_refusals=True).ByteSize()
    await ask(call, reserve_bytes=size)
    await eventually(lambda: not shedder.bytes, interval=0)
    await (ask(call, value=sent) if sent else ask(call, reserve_bytes=size))
    assert len(refunded) == refunds


async def test_a_reserved_request_is_not_refused(call, shedder):
    response = await ask(call, reserve_bytes=SIZE)
    assert (response.reserved_request_id, len(response.results), shedder.bytes) == (7, 0, SIZE)
    shedder.refusals = 1
    assert (await ask(call, value=b"v")).results[0].response.acks[0].count == 1
    assert (shedder.calls, shedder.bytes) == (0, 0)


@pytest.mark.parametrize(
    "other", [{"topic": "other"}, {"value": b"v" * SIZE}, {"priority": records_pb2.PRIORITY_BULK}]
)
async def test_another_request_cannot_use_a_reservation(call, shedder, other):
    await ask(call, reserve_bytes=SIZE)
    shedder.refusals = 1
    assert (await ask(call, **{"value": b"v"} | other)).results[0].error.reason == "OVERLOADED"
    assert (shedder.calls, shedder.bytes) == (0, 0)


async def test_a_stream_holds_one_reservation_and_frees_it_when_it_ends(call, shedder):
    await ask(call, reserve_bytes=SIZE)
    await ask(call, reserve_bytes=2 * SIZE)
    assert shedder.bytes == 2 * SIZE
    call.cancel()
    await eventually(lambda: not shedder.bytes, interval=0)


async def test_each_reservation_is_counted_once_with_its_outcome(call, shedder, events, monkeypatch):
    await ask(call, reserve_bytes=SIZE)
    await ask(call, value=b"v")
    await ask(call, reserve_bytes=SIZE)
    await ask(call, "other", value=b"v")
    await ask(call, reserve_bytes=SIZE)
    monkeypatch.setattr(reservation, "HELD_S", 0.0)
    await ask(call, reserve_bytes=SIZE)
    await eventually(lambda: not shedder.bytes, interval=0)
    await ask(call, value=b"late")
    outcomes = [event.outcome for event in events if isinstance(event, ReservationEnded)]
    assert outcomes == ["used", "cancelled", "cancelled", "expired"]


async def test_an_unused_reservation_expires(call, shedder, monkeypatch):
    monkeypatch.setattr(reservation, "HELD_S", 0.0)
    assert (await ask(call, reserve_bytes=SIZE)).reserved_request_id
    await eventually(lambda: not shedder.bytes, interval=0)
    assert (await ask(call, value=b"late")).results[0].response.acks[0].count == 1


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"reserve_bytes": 1 << 60}, "RECORD_TOO_LARGE"),
        ({"reserve_bytes": SIZE, "value": b"v"}, "INVALID_ARGUMENT"),
        ({"reserve_bytes": SIZE, "topic": "missing"}, "UNKNOWN_TOPIC"),
    ],
)
async def test_a_bad_reservation_is_refused(call, shedder, fields, reason):
    response = await ask(call, **fields)
    assert (response.results[0].error.reason, response.reserve_first, shedder.bytes) == (reason, True, 0)


async def test_the_shedder_is_overloaded_while_a_publish_waits():
    shedder = LoadShedder(1, SIZE)
    assert shedder.enter(SIZE, Priority.NORMAL)
    assert not shedder.overloaded
    with pytest.raises(OverloadedError):
        await shedder.wait(SIZE, Priority.NORMAL, 0.0, refuse=True)
    assert shedder.overloaded


@pytest.mark.parametrize("refusals", [0, 4])
async def test_a_client_sends_a_large_request_in_vain_only_once(monkeypatch, shedder, refusals):
    received = []
    parse = bus_publish.parse_publish
    monkeypatch.setattr(bus_publish, "parse_publish", lambda raw: received.append(len(raw)) or parse(raw))
    create = Intake.__init__
    monkeypatch.setattr(Intake, "__init__", lambda self, *guards: create(self, *guards[:-1], shedder))
    shedder.overloaded = False
    async with TestBus(holdfast.connect("broker.invalid:7450")) as test:
        bus = test._stand_in.client
        await bus.create_topic("t", partitions=1)
        shedder.refusals = refusals
        for number in range(2):
            assert (await bus.publish("t", b"v" * LARGE_BYTES)).offset == number
    large = [size > LARGE_BYTES for size in received]
    assert large == ([True, *[False] * refusals, True, True] if refusals else [True, True])
