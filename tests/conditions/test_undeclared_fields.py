"""A route or filter that reads a field which its topic's schema does not declare gets a warning."""

from typing import Any, Literal

import msgspec
import pydantic
import pytest

from holdfast import Condition, GroupDefinition
from holdfast.conditions import EvaluationError, Subject
from holdfast.errors import UnavailableError
from holdfast.operations.undeclared_fields import after_change, after_schema
from holdfast.storage.retries import cut
from tests.apply.kit import apply, empty_cluster, passes, plan_of


class Line(msgspec.Struct, rename="camel"):
    unit_price: int


class Placed(msgspec.Struct, tag="placed"):
    cents: int
    lines: list[Line]
    gift: Line | None = None
    labels: dict[str, Any] = {}


class Paid(msgspec.Struct, tag="paid"):
    card: str


class Refunded(pydantic.BaseModel):
    type: Literal["refunded"] = "refunded"
    reason: str | None = pydantic.Field(None, alias="why")


def fields_in(warnings):
    return [each.partition(" reads ")[2].partition(", which")[0] for each in warnings]


@pytest.mark.parametrize(
    ("schema", "cases"),
    [
        (
            Placed | Paid,
            {
                "json.type == 'placed' && json.cents > 1 || json.card == 'x'": [],
                "has(json.euros) && json.euros >= 500": ["json.euros"],
                "'euros' in json || !has(json.gift.price)": ["json.euros", "json.gift.price"],
                "json.euros.a > 1 && size(json['euros'].b) > int(json['a-b'])": ["json.euros", 'json["a-b"]'],
                "json.lines[0].unitPrice > json.lines[1].unit_price": ["json.lines[1].unit_price"],
                "json.labels.any.thing == 1 && 'x' in json.lines && json[key].x == headers.euros": [],
                "json.labels[json.label] in json.tags": ["json.label", "json.tags"],
            },
        ),
        (Refunded, {"json.why == json.reason": ["json.reason"]}),
        ({"type": "object", "required": ["cents"]}, {"json.euros > 1": []}),
        ({"properties": {"a": {}}, "patternProperties": {"^x": {}}}, {"json.xy > 1": []}),
        (
            {"allOf": [{"properties": {"a": True}}, {"required": ["b"]}]},
            {"json.a.x > json.b.y || json.c": ["json.c"]},
        ),
        (None, {"json.euros > 1": []}),
    ],
)
async def test_only_a_field_that_no_type_declares_is_named(client, test, schema, cases):
    for topic in ("orders", "fraud"):
        await client.create_topic(topic)
    if schema is not None:
        await client.set_schema("orders", schema)
    for where, expected in cases.items():
        route = await client.set_route("big", "orders", to="fraud", where=where)
        assert fields_in(await after_change(client, route)) == expected, where


async def test_a_new_schema_names_the_routes_and_filters_of_its_topic_only(client, test):
    for topic in ("orders", "fraud", "other"):
        await client.create_topic(topic)
    await client.set_route("rekey", "ord*", to="fraud", new_key="json.customer")
    await client.set_route("other", "other", to="fraud", where="json.euros > 1")
    await client.create_group("audit", GroupDefinition(topics="orders", where="has(json.euros)"))
    assert await after_schema(client, "orders", {"properties": {"cents": {}}}) == [
        f"{who} reads json.{field}, which the latest schema of orders does not declare; "
        f"if that field was renamed or is misspelt, the {kind} misses records"
        for who, field, kind in [
            ("the filter of group audit", "euros", "group"),
            ("route rekey", "customer", "route"),
        ]
    ]


@pytest.mark.parametrize(
    ("where", "topics"),
    [
        ("json.card == 'x'", "a"),
        ("topic == 'b' && json.card == 'x'", ""),
        ("topic == 'b' && json.cart", "a, b"),
    ],
)
async def test_a_condition_that_tests_the_topic_needs_the_field_in_only_one_source(
    client, test, where, topics
):
    for topic, schema in (("a", Placed), ("b", Paid)):
        await client.create_topic(topic)
        await client.set_schema(topic, schema)
    group = await client.create_group("g", GroupDefinition(topics=["a", "b"], where=where))
    named = [
        each.partition("schema of ")[2].partition(" does")[0] for each in await after_change(client, group)
    ]
    assert named == [topics] * bool(topics)


async def test_a_check_that_fails_says_so_and_does_not_fail_the_command(client, test, monkeypatch):
    async def groups():
        raise UnavailableError("no leader")

    monkeypatch.setattr(client, "groups", groups)
    (warning,) = await after_schema(client, "orders", True)
    assert warning.startswith("conditions were not compared with schemas: no leader")


async def test_apply_warns_before_and_after_a_change_and_never_fails_for_it():
    schema = '[schemas.orders]\ndocument = \'{"properties": {"cents": {}}}\'\n'
    route = '[routes.big]\ntopics = "orders"\nto = "fraud"\nwhere = "has(json.euros)"\n'
    group = '[groups.audit]\ntopics = "orders"\nwhere = "json.cents > json.limit"\n'

    async def warned(text):
        left = (await plan_of(bus, text)).differences
        assert all(each.cause == "undeclared" for each in left)
        return [each.keys[1] for each in left]

    async with empty_cluster() as bus:
        topics = "[topics.orders]\n[topics.fraud]\n"
        assert await warned(topics + schema + route) == ["big"]
        await apply(bus, topics + route)
        assert await warned(route) == []
        assert await warned(schema) == ["big"]  # The route is another team's.
        await apply(bus, schema)
        assert await warned(group) == ["audit"]  # The schema is another team's.
        assert await warned(topics) == []
        assert await passes(bus, topics + schema + route, strict=True)


def test_the_advice_for_a_missing_field_leads_to_a_condition_that_reports_a_rename():
    def judge(where, value):
        return Condition(where).test(Subject("orders", None, value, (), 0))

    with pytest.raises(EvaluationError) as failed:
        judge("json.euros >= 500", b'{"type": "paid"}')
    advice = cut(f"where: {failed.value}")  # Brokers keep only this much.
    assert advice.endswith("has()")
    advised = advice.partition("as in ")[2].partition(";")[0].replace("...", "json.euros >= 500")
    assert not judge(advised, b'{"type": "paid"}')
    with pytest.raises(EvaluationError, match=r"json\.euros is missing"):
        judge(advised, b'{"type": "placed", "cents": 60000}')
