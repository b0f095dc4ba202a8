"""A file can name a Python type, and can be behind what the workers have set."""

import json
import sys
from typing import Literal

import pydantic
import pytest

import holdfast
from holdfast.errors import ConfigurationError
from holdfast.operations.repartition.move import move
from holdfast.operations.repartition.start import start
from holdfast.schemas.python_types import legacy_document_of
from holdfast.testing import TestBus
from tests.apply.kit import apply, exported, passes, plan_of, planned


class Scanned(pydantic.BaseModel):
    type: Literal["scanned"] = "scanned"
    parcel: str


class Delivered(pydantic.BaseModel):
    type: Literal["delivered"] = "delivered"


Event = Scanned | Delivered
FILE = f'[topics.parcels]\nretention = "7d"\n[schemas.parcels]\ntype = "{__name__}:Scanned"\n'


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client), client:
        await client.create_topic("parcels", partitions=1)
        yield client


async def test_a_type_gives_the_schema_that_its_worker_would_set(bus):
    await apply(bus, FILE)
    assert (await bus.set_schema("parcels", Scanned)).version == 1
    assert await passes(bus, FILE, strict=True)
    await bus.set_schema("parcels", Event)
    (change,) = await apply(bus, FILE.replace(f'type = "{__name__}:Scanned"', "document = '{}'"))
    assert change.after == {"document": "{}"}
    assert any("readers of version 2" in each for each in change.warnings)
    assert not any("version 1" in each for each in change.warnings)


async def test_a_type_is_recognized_in_the_words_of_release_0_5(bus):
    await bus.set_schema("parcels", legacy_document_of(Scanned))
    await apply(bus, FILE + 'mode = "warn"')
    assert await passes(bus, FILE + 'mode = "warn"', strict=True)
    assert (await bus.schema("parcels")).version == 1


async def test_only_the_key_type_imports_code(bus, tmp_path, monkeypatch, capsys):
    (tmp_path / "parcel_events.py").write_text("Event = 7; print(Event)")
    monkeypatch.syspath_prepend(tmp_path)
    for line, problem in {
        'file = "parcel_events:Event"': "file: .*No such file",
        'document = "parcel_events:Event"': "document: the text is not JSON",
        'type = "parcel_events:Event"\ndocument = "{}"': "type: give only one",
        'type = "absent:Event"': "type: no module 'absent'",
        'type = "parcel_events"': "type: .* not of the form",
    }.items():
        with pytest.raises(ConfigurationError, match=f"bus.toml:2: schemas.parcels.{problem}"):
            await planned(bus, f"[schemas.parcels]\n{line}")
    assert "parcel_events" not in sys.modules
    with pytest.raises(ConfigurationError, match="cannot be made from 7"):
        await planned(bus, 'schemas.parcels.type = "parcel_events:Event"')
    del sys.modules["parcel_events"]
    assert capsys.readouterr() == ("", "7\n")


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Scanned, Event),
        ({"type": "object"}, {"type": "object", "required": ["cents"]}),
        ({"type": "object"}, {"type": "object", "title": "Order"}),
    ],
)
async def test_a_newer_schema_stays_with_its_mode_and_the_rest_is_applied(bus, old, new, strict):
    text = FILE if old is Scanned else FILE.partition("type =")[0] + f"document = '{json.dumps(old)}'\n"
    await bus.set_schema("parcels", old)
    newer = await bus.set_schema("parcels", new, mode="warn", force=True)
    text += 'mode = "enforce"'
    assert [change.keys[0] for change in await apply(bus, text, strict=strict)] == ["topics"]
    assert (await bus.schema("parcels")).document == newer.document
    assert (await bus.schema("parcels")).mode == "warn"
    (difference,) = (await plan_of(bus, text, strict=strict)).differences
    assert "earlier schema than version 2" in difference.text
    assert "force" not in difference.text
    assert not await passes(bus, text, strict=strict)


async def test_an_incompatible_schema_is_refused_with_the_right_version_and_the_command_that_forces_it(bus):
    await bus.set_schema("parcels", Delivered)
    await bus.set_schema("parcels", Event)
    with pytest.raises(
        ConfigurationError, match="the file's schema may refuse records of version 2"
    ) as caught:
        await apply(bus, FILE)
    assert "--force --mode warn" in str(caught.value)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("ordering", ["partition", "key"])
@pytest.mark.parametrize("added", ["refunds", "ref*"])
async def test_a_topic_that_a_running_worker_has_added_stays(tmp_path, ordering, added, strict):
    text = f'[topics.orders]\n[topics.refunds]\n[groups.work]\ntopics = "orders"\nordering = "{ordering}"\n'
    (tmp_path / "bus.toml").write_text(text)
    client = holdfast.connect("127.0.0.1:1")

    @client.subscriber(["orders", added], group="work", ordering=ordering, ack_timeout=10)
    async def work(record: holdfast.Record) -> None:
        pass

    async with TestBus(client, setup=tmp_path / "bus.toml") as test:
        await test.advance(1)
        (change,) = await apply(client, text + "jitter = 0.5", strict=strict)
        assert change.after["jitter"] == 0.5
        assert ("may have set ack_timeout" in " ".join(change.warnings)) == strict
        await test.publish("refunds", {})
        await test.advance(1)
        assert test.attempts("work") == [1]
        assert added in " ".join(map(str, (await plan_of(client, text, strict=strict)).differences))


async def test_a_topic_that_no_running_worker_reads_can_leave_its_group(tmp_path):
    text = 'topics = {orders = {}, refunds = {}}\ngroups.work.topics = ["orders", "refunds"]'
    (tmp_path / "bus.toml").write_text(text)
    client = holdfast.connect("127.0.0.1:1")

    @client.subscriber("orders", group="work")
    async def work(record: holdfast.Record) -> None:
        pass

    async with TestBus(client, setup=tmp_path / "bus.toml") as test:
        await test.advance(1)
        (change,) = await apply(client, 'groups.work.topics = "orders"')
        assert change.after == {"topics": ["orders"]}


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("has_moved", [False, True])
@pytest.mark.parametrize("sources", ['topics = ["{}"]', 'topics = ["parcels", "v2"]', 'patterns = ["*"]'])
async def test_a_file_does_not_take_a_group_across_a_repartitioning(bus, sources, has_moved, strict):
    await apply(bus, '[groups.tracking]\ntopics = ["parcels"]')
    await start(bus, "parcels", "v2", partitions=2)
    present, other = ("v2", "parcels") if has_moved else ("parcels", "v2")
    if has_moved:
        await move(bus, "parcels", "tracking")
    text = f'[groups.tracking]\nack_timeout = "7s"\n{sources.format(other)}'
    left = (await plan_of(bus, text, strict=strict)).differences
    assert any(f"stays on {present}" in each.text and each.fails(strict=False) for each in left)
    await apply(bus, text, strict=strict)
    definition = (await bus.group("tracking")).definition
    assert (definition.reads(present), definition.reads(other)) == (True, False)
    assert definition.ack_timeout == 7
    assert not await planned(bus, text, strict=strict)


@pytest.mark.parametrize("strict", [False, True])
async def test_apply_leaves_the_route_of_a_repartitioning_alone(bus, strict):
    route = await start(bus, "parcels", "v2", partitions=2)
    text, notes = await exported(bus)
    assert "repartition" not in text
    assert "only `holdfast repartition` manages" in notes[0]
    assert await passes(bus, text, strict=strict)
    for name in (route.name, "repartition.parcels.1700000000"):
        earlier = f'{text}\n[routes."{name}"]\ntopics = ["parcels"]\nto = "v2"\nwhere = "size > 1"'
        (warning,) = (await plan_of(bus, earlier, strict=strict)).differences
        assert str(warning).startswith(f'routes."{name}": ignored')
        assert await passes(bus, earlier, strict=strict)
        assert await apply(bus, earlier, strict=strict) == []
    assert [(each.name, each.where) for each in await bus.routes()] == [(route.name, route.where)]
