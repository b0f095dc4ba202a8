"""Services set their schemas across rollbacks and upgrades, and are told what a type loses."""

import asyncio
import json
from dataclasses import make_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest
from pydantic import AliasChoices, Field, create_model

import holdfast
from holdfast.errors import FailedPreconditionError, SchemaError
from holdfast.schemas.documents import to_text
from holdfast.schemas.python_types import legacy_document_of
from holdfast.schemas.versions import Proposal
from holdfast.testing import TestBus
from holdfast.v1.schemas_pb2 import SchemaVersion
from tests.schemas.generated_types import LEAVES, Event, Member

#: Releases 0.5 and 0.6 generated these documents for each leaf type, under pydantic 2.7, 2.12 and 2.14.
STORED = Path(__file__).with_name("stored_documents.jsonl")


def order(*fields):
    return make_dataclass("Order", [("price", Decimal), *fields])


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client), client:
        await client.create_topic("t", partitions=1)
        yield client


def test_an_unchanged_type_is_recognized_after_an_upgrade_of_holdfast_or_pydantic():
    unknown = []
    for library, name, *documents in map(json.loads, STORED.read_bytes().splitlines()):
        event = Event(library, "E", {"f": Member(LEAVES[library][name])}, {})
        same = Proposal(event.cls)
        newer = Proposal(event.changed(g=Member(LEAVES[library]["int"], (0,))).cls)
        for document in documents:
            first = SchemaVersion(version=1, document=to_text(document))
            rollback = same.plan([SchemaVersion(version=2, document=newer.text), first], force=False)
            if rollback.document or any(each.plan([first], force=False).conflict for each in (same, newer)):
                unknown.append((library, name, document))
    assert not unknown, "\n".join(map(str, unknown))


async def test_a_schema_of_release_0_5_stays_until_it_is_forced_but_its_mode_changes(bus):
    stored = await bus.set_schema("t", legacy_document_of(order()), mode="warn")
    kept = await bus.set_schema("t", order())
    assert (kept.document, kept.mode) == (stored.document, "enforce")
    assert "once with force" in kept.warnings[0]
    assert "Order.price less strictly" in (await bus.set_schema("t", order(), force=True)).warnings[0]
    with pytest.raises(SchemaError, match='not a "decimal"'):
        await bus.publish("t", {"price": "12,50"})


async def test_an_earlier_version_returns_only_if_its_service_could_not_publish(bus):
    await bus.set_schema("t", order())
    await bus.set_schema("t", order(("shop", str)), force=True, mode="warn")
    kept = await bus.set_schema("t", order())
    assert (kept.version, kept.mode) == (2, "warn")
    assert "stays in place" in kept.warnings[0]
    await bus.set_schema("t", order(("shop", str)))
    assert "is replaced" in (await bus.set_schema("t", order())).warnings[0]
    await bus.publish("t", {"price": 1})


async def test_two_releases_start_at_the_same_time(bus):
    await asyncio.gather(bus.set_schema("t", order()), bus.set_schema("t", order(("note", str, ""))))
    assert (await bus.schema("t")).version == 2


async def test_a_dry_run_gives_the_verdict_and_stores_nothing(bus):
    assert (await bus.set_schema("t", order(), dry_run=True)).version == 1
    assert await bus.schema("t") is None
    await bus.set_schema("t", order())
    with pytest.raises(FailedPreconditionError, match="shop is now required"):
        await bus.set_schema("t", order(("shop", str)), dry_run=True)
    assert (await bus.set_schema("t", order(("shop", str)), dry_run=True, force=True)).breaking
    assert (await bus.schema("t")).version == 1


async def test_both_checks_name_a_renamed_field_unless_the_type_reads_the_old_name(bus, caplog):
    old, new = order(("rebate", int, 0)), order(("discount", int, 0))
    await bus.set_schema("t", old)
    await bus.publish_many("t", [old(Decimal(1), 0), old(Decimal(1), 500)])
    assert (await bus.check_schema("t", new)).ignored == (("/rebate", 2),)
    assert "/rebate" in caplog.text
    assert "ignores Order.rebate" in (await bus.set_schema("t", new)).warnings[0]
    discount = Field(0, validation_alias=AliasChoices("discount", "rebate"))
    both = create_model("Order", price=(Decimal, ...), discount=(int, discount))
    assert not (await bus.check_schema("t", both)).ignored


async def test_a_publisher_is_warned_once_of_a_value_that_does_not_round_trip(bus, caplog):
    excluding = create_model("Sale", cents=(int, Field(0, exclude=True)))
    await bus.publish_many("t", [excluding(), *[excluding(cents=9)] * 9])
    assert caplog.text.count("Sale.cents gets another value") == 1


async def test_a_default_or_example_that_differs_at_each_start_uses_up_no_versions(bus):
    for host in "abc":
        kind = create_model("Order", host=(str, Field(host, examples=[host])))
        assert (await bus.set_schema("t", kind)).version == 1
    assert (await bus.set_schema("t", kind, force=True)).version == 2


async def test_a_type_that_only_just_fitted_in_release_0_5_can_still_be_set(bus):
    price = Field(json_schema_extra={"pattern": r"^(?!^[-+.]*$)\d+$"})  # pydantic 2.12 describes it so.
    fields = {f"f{n}": (datetime, ...) for n in range(50)} | {"price": (Decimal, price)}
    wide = create_model("Wide", __doc__="x" * 125_000, **fields)
    await bus.set_schema("t", legacy_document_of(wide))
    kept = await bus.set_schema("t", wide)
    assert kept.version == 1
    assert "limit is 131072" in kept.warnings[0]


@pytest.mark.parametrize(
    ("document", "warning"),
    [
        ({"openapi": "3.0.0", "components": {"schemas": {"Order": {"type": "object"}}}}, "no rule"),
        ({"$defs": {"Order": {"type": "object"}}}, "no rule"),
        ({"order": 7, "shop": "north"}, "no rule"),
        ({"properties": {"note": {"type": "string", "nullable": True}}}, "nullable"),
        ({"properties": {"nullable": True}}, None),
        ({"maxLength": 3}, None),
        ({}, None),
    ],
)
async def test_a_misleading_schema_document_gets_a_warning(bus, document, warning):
    found = (await bus.set_schema("t", document, dry_run=True)).warnings
    assert [warning in each for each in found] == ([True] if warning else [])


async def test_a_duration_needs_an_amount(bus):
    await bus.set_schema("t", list[timedelta])
    await bus.publish("t", ["P1D", "-PT0.5S"])
    for text in ("P", "-P", "PT"):
        with pytest.raises(SchemaError, match='not a "duration" that the type reads'):
            await bus.publish("t", [text])
