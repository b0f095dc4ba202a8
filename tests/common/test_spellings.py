"""One table of spellings holds for Python, the command line, the console's forms and HTTP."""

import json
from datetime import UTC, datetime, timedelta

import httpx
import pytest
import typer

import holdfast
from holdfast import Cut, GroupDefinition
from holdfast.cli.actions.delaying import When
from holdfast.cli.framework import times
from holdfast.client.model.positions import to_position
from holdfast.client.model.times import to_us
from holdfast.errors import InvalidArgumentError
from holdfast.testing import TestBus
from holdfast.web.api.bodies import decode
from holdfast.web.api.cursors import parse_place
from holdfast.web.api.groups import Definition, Extension, Nack, Receive
from holdfast.web.api.records import NewRecord
from holdfast.web.app import create_app
from holdfast.web.pages.forms import Fields
from holdfast.web.settings import Settings

DAY = datetime(2026, 12, 1, tzinfo=UTC)
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)
NOW = DAY + 10 * HOUR
CUT = f"cut:{'ab' * 16}:7"

POSITIONS = {
    "earliest": ["earliest", " EARLIEST "],
    "latest": ["latest", "Latest"],
    20261201: ["20261201"],
    Cut.parse(CUT): [CUT, CUT.upper()],
    NOW: [
        "now",
        "Now",
        "2026-12-01T10:00:00Z",
        "2026-12-01t10:00z",
        "2026-12-01 11:00+01:00",
        "2026-12-01 10:00",
        "1 Dec 2026 10:00",
    ],
    DAY: ["2026-12-01", "1.12.2026", "Dec 1, 2026", "today"],
    DAY - 24 * HOUR: ["yesterday"],
    DAY + 24 * HOUR: ["Tomorrow"],
    NOW - 15 * MINUTE: ["-15m", "15m", "15 minutes ago", "0.25H"],
    NOW + 90 * MINUTE: ["+90m", "+1h30m", "In 90 minutes"],
}
WRONG_POSITIONS = {
    "noon": "'noon' is not 'earliest'",
    "-15x": "a relative time like 15m",
    "2026-12": "like its start 2026-12-01T00:00:00Z",
    "-1mo": "write days, like 30d",
    "2 years ago": "write days, like 30d",
    "01/12/2026": "could be 1 December or 12 January",
    "9" * 5000: "too large for an offset",
    "cut:zz": "cut",
}
#: The option, its text, and either the delay or a part of the error.
DELAYS = [
    ("delay", "3d", 72 * HOUR),
    ("delay", "3 Days", 72 * HOUR),
    ("delay", "1w", 168 * HOUR),
    ("delay", "1h 30min", 90 * MINUTE),
    ("delay", "4.1s", timedelta(milliseconds=4100)),
    ("delay", "1M", "minutes or months"),
    ("delay", "1 month", "write days, like 30d"),
    ("delay", "1h30", "not a duration"),
    ("at", "15m", 15 * MINUTE),
    ("at", "+15m", 15 * MINUTE),
    ("at", "2026-12-01T12:00+01:00", HOUR),
    ("at", "1 Dec 2026 11:00 UTC", HOUR),
    ("at", "2026-12-01 11:00", "no time zone"),
    ("at", "20261202", "no time zone"),
    ("at", "tomorrow", "no time zone"),
]
FRONT_ENDS = {
    "python": lambda text: text,
    "command": lambda text: times.parse_position(text, "--from"),
    "page": lambda text: Fields(start=text).position("start"),
    "http": lambda text: parse_place(text, "start"),
}


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client, start=NOW), client:
        await client.create_topic("t", partitions=1)
        yield client


@pytest.mark.parametrize("front_end", FRONT_ENDS)
def test_a_position_means_the_same_everywhere(front_end, monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: to_us(NOW) * 1000)
    read = FRONT_ENDS[front_end]
    for meaning, texts in POSITIONS.items():
        for text in texts:
            assert to_position(read(text), "start") == to_position(meaning, "start"), text
    for text, cause in WRONG_POSITIONS.items():
        with pytest.raises((InvalidArgumentError, typer.BadParameter), match=cause):
            to_position(read(text), "start")


async def test_a_delay_means_the_same_everywhere(bus):
    async def python(option, text):
        return (await bus.publish_later("t", "v", **{option: text})).due_at

    async def command(option, text):
        when = When.parse(**{"delay": None, "at": None, "name": None, option: text})
        return when.at or NOW + when.delay

    async def request(option, text):
        answer = await http.post("/v1/topics/t/records", params={option: text}, content="v")
        if answer.status_code == 400:
            raise InvalidArgumentError(answer.text)
        return datetime.fromisoformat(answer.json()["due_at"])

    async def body(option, text):
        answer = await http.post(
            "/v1/topics/t/records/batch", json={"records": [{"value": "v", option: text}]}
        )
        if answer.status_code == 400:
            raise InvalidArgumentError(answer.text)
        return datetime.fromisoformat(answer.json()["delayed"][0]["due_at"])

    transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: bus))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        for option, text, expected in DELAYS:
            for due in (python, command, request, body):
                if isinstance(expected, str):
                    with pytest.raises((InvalidArgumentError, typer.BadParameter), match=expected):
                        await due(option, text)
                else:
                    assert await due(option, text) == NOW + expected, (due.__name__, text)


def test_a_plus_sign_may_arrive_as_a_space_in_a_query():
    assert parse_place("2026-12-01T11:00:00 01:00", "start") == NOW


async def test_python_counts_relative_text_from_the_clients_clock(bus):
    await bus.publish_many("t", ["old", "new"], timestamps=["2026-11-30T10:00Z", "2026-12-01T09:50Z"])
    assert [record.value async for record in bus.replay("t", start="today")] == [b"new"]
    async with bus.subscribe("t", "plain", initial="15m", time_basis="record") as records:
        assert (await anext(aiter(records))).value == b"new"
    definition = GroupDefinition(topics="t", start="15m", time_basis="record")
    assert (await bus.create_group("g", definition)).definition.start == NOW - 15 * MINUTE
    with pytest.raises(InvalidArgumentError, match="changes with every call"):
        await bus.receive("g", definition=definition)


async def test_a_handler_with_a_relative_start_joins_again_later():
    @holdfast.subscriber("t", group="g", start="-15m", time_basis="record")
    async def handle(value: bytes): ...

    async with TestBus(start=NOW) as test:
        await test.publish("t", "old", "k", timestamp=NOW - HOUR)
        await test.publish("t", "new", "k", timestamp=NOW - MINUTE)
        member = test.include(handle)
        await test.advance("1s")
        test.stop(member)
        await test.advance("1s")
        await test.publish("t", "meanwhile", "k")
        await test.advance("20m")
        test.include(handle)
        await test.advance("1s")
        assert [record.value for record in test.calls("g")] == [b"new", b"meanwhile"]


async def test_a_date_is_the_start_of_its_day(bus):
    await bus.publish_many("t", ["old", "new"], timestamps=[DAY - MINUTE, DAY])
    assert [record.value async for record in bus.replay("t", start=DAY.date())] == [b"new"]
    assert [record.value async for record in bus.replay(["t"], end=DAY.date())] == [b"old"]
    group = await bus.create_group("g", GroupDefinition(topics="t", start=DAY.date(), time_basis="record"))
    assert group.definition.start == DAY


@pytest.mark.parametrize(
    ("kind", "others", "field", "text", "meaning"),
    [
        (Receive, {}, "wait", "1m", 60),
        (Definition, {"topics": ["t"]}, "ack_timeout", "2 min", 120),
        (Nack, {"token": "t"}, "delay", "1h", 3600),
        (Extension, {"token": "t"}, "seconds", "1h", 3600),
        (NewRecord, {"value": 1}, "timestamp", "1 Dec 2026 10:00 UTC", NOW),
        (NewRecord, {"value": 1}, "timestamp", "2026-12-01T10:00:00.000000999Z", NOW),
    ],
)
def test_a_json_body_takes_text_within_the_bounds_of_its_field(kind, others, field, text, meaning):
    def read(given):
        return getattr(decode(json.dumps(others | {field: given}).encode(), kind), field)

    assert read(text) == meaning
    for wrong in ("8d", "nan", "-1", "", "2026-12-01 10:00", 1_800_000_000, [text]):
        with pytest.raises(InvalidArgumentError):
            read(wrong)
