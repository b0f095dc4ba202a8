"""Handlers of one group with different payload types."""

import importlib
import sys
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, ClassVar, Literal, TypeAliasType

import msgspec
import pydantic
import pytest

import holdfast
from holdfast import Retry, subscriber
from holdfast.client.handlers.definition.shared_member import combine
from holdfast.client.model.encoding import to_value
from holdfast.client.model.payloads import decoder_for
from holdfast.errors import GroupConflictError, InvalidArgumentError
from holdfast.testing import TestBus


class Kind(str, Enum):  # noqa: UP042
    PAID = "paid"


class Paid(pydantic.BaseModel):
    kind: Literal[Kind.PAID] = pydantic.Field(Kind.PAID, alias="type")
    cents: int = 0


@dataclass
class Cancelled:
    type: Literal["cancelled"] = "cancelled"


class Shipped(msgspec.Struct, tag="shipped"):
    pass


def taking(kind, seen=None, topics="t", **options):
    async def handle(event):
        seen.append(event)

    return subscriber(topics, group="g", payload=kind, **options)(handle)


@pytest.fixture
def bus():
    return holdfast.connect("127.0.0.1:1")


@pytest.fixture
async def test(bus):
    async with TestBus(bus) as test:
        test.create_topic("t", 1)
        yield test


async def lag(bus):
    return (await bus.summary()).groups[0].lag


async def run(test, handlers, values=()):
    for key, value in enumerate(values):
        await test.publish("t", value, key)
    members = [test.include(handler) for handler in handlers]
    await test.advance(5)
    return members


async def test_the_rest_gets_unknown_values_but_no_broken_value_of_a_known_type(test):
    typed, rest = [], []
    known = [Paid(), Cancelled(), Shipped()]
    unknown = [b'{"type":[]}', b'{"type":"new"}', b"{}", b"[1]", b"\xff", b""]
    handlers = [taking(bytes, rest, dead_letter="dead"), *(taking(type(each), typed) for each in known)]
    await run(test, handlers, [{"type": "paid", "cents": "many"}, *known, *unknown])
    assert (typed, rest, len(test.dead_letters("dead"))) == (known, unknown, 1)


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_an_unknown_type_is_redriven_to_its_new_handler(test, bus, semantics):
    seen = []
    new = [taking(kind, seen, dead_letter="dead", semantics=semantics) for kind in (Paid, Cancelled, Shipped)]
    members = await run(test, new[:2], [Shipped(), Paid()])
    assert "no handler takes a value with type='shipped'" in test.dead_letters("dead")[0].errors[-1][1]
    test.stop(members[1])
    await run(test, new)
    await bus.redrive_dead_letters("dead")
    await test.advance(5)
    assert seen == [Paid(), Shipped()]


@pytest.mark.parametrize("takes_none", [True, False])
async def test_a_deletion_goes_to_a_handler_that_accepts_none_or_else_becomes_a_dead_letter(test, takes_none):
    test.create_topic("c", 1, compact_after_ms=3_600_000)
    await test.publish("c", b"", "ada")
    await test.publish("c", Paid(), "ada")
    seen, kind = [], Cancelled | None if takes_none else Cancelled
    await run(test, [taking(Paid, seen, "c", dead_letter="dead"), taking(kind, seen, "c")])
    assert (seen, len(test.dead_letters("dead"))) == (([None, Paid()], 0) if takes_none else ([Paid()], 1))


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_a_named_replay_waits_until_every_type_has_a_function(test, bus, semantics, caplog):
    seen = []
    handlers = [
        taking(Paid, seen, semantics=semantics),
        taking(Cancelled, seen, semantics=semantics, on_replay="run"),
    ]
    members = await run(test, handlers, [Paid(), Cancelled()])
    await bus.start_replay("again", "g", start="earliest")
    await test.advance(10)
    assert "on_replay=" in (await bus.replay_info("again")).reason
    assert "named replays wait" in caplog.text

    async def ignore(event): ...

    test.stop(members[0])
    await run(test, [taking(Paid, seen, semantics=semantics, on_replay=ignore), handlers[1]])
    assert seen == [Paid(), Cancelled(), Cancelled()]
    assert (await bus.replay_info("again")).state == "done"


async def test_functions_of_one_name_all_run_unless_they_want_the_same_records(bus):
    seen = []

    @bus.subscriber("t", group="g")
    async def handle(event: Paid):
        seen.append(event)

    @bus.subscriber("t", group="g")
    async def handle(event: Cancelled):  # noqa: F811
        seen.append(event)

    with pytest.raises(GroupConflictError, match=r"two functions of the name .*handle would take"):

        @bus.subscriber("t", group="g")
        async def handle(event: Paid): ...

    async with TestBus(bus) as test:
        for event in (Paid(), Cancelled()):
            await test.publish("t", event, "key")
        await test.settle()
    assert seen == [Paid(), Cancelled()]


class Counter:
    def count(self, event: dict): ...


@pytest.mark.parametrize(
    "make",
    [
        lambda: taking(dict, []),
        lambda: subscriber("t", group="g")(Counter().count),
        lambda: subscriber("t", group="g")(lambda record: None),
    ],
    ids=["closure", "method", "lambda"],
)
def test_two_products_of_a_factory_are_refused_but_one_may_run_twice(bus, make):
    first = make()
    bus.include(first)
    bus.include(subscriber("t", group="g", payload=first.options.payload)(first.function))
    with pytest.raises(GroupConflictError, match="two functions of the name"):
        bus.include(make())
    assert len(bus.handlers) == 2


def test_a_reloaded_module_replaces_its_handlers(bus, tmp_path, monkeypatch):
    code = "import holdfast\n@holdfast.subscriber('t', group='g')\ndef bill(order: dict): ...\n"
    (file := tmp_path / "reloaded_handlers.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module(file.stem)
    bus.include(module.bill)
    file.write_text("\n" + code)
    bus.include(importlib.reload(module).bill)
    del sys.modules[file.stem]
    assert list(bus.handlers) == [module.bill]


def test_a_script_that_a_console_runs_again_replaces_its_handlers(bus):
    code = "@bus.subscriber('t', group='g')\ndef bill(order: dict): ...\n"
    console = {"bus": bus, "__name__": "__main__", "__file__": "script.py"}
    for _ in range(2):
        exec(compile(code, "script.py", "exec"), console)
    assert list(bus.handlers) == [console["bill"]]
    with pytest.raises(GroupConflictError, match="two functions of the name"):
        exec(compile(code * 2, "script.py", "exec"), console)


def test_unnamed_handlers_of_a_notebook_replace_each_other_only_for_the_same_records(bus, caplog):
    notebook = {"bus": bus, "Paid": Paid, "Cancelled": Cancelled, "__name__": "__main__"}
    for kind in ("Paid", "Cancelled", "Paid"):
        exec(f"@bus.subscriber('t', group='g')\nasync def _(event: {kind}): ...", notebook)
    assert [each.payload_type for each in bus.handlers] == [Cancelled, Paid]
    assert caplog.text.count("give them different names") == 1


async def test_each_handler_has_its_own_batches_and_hooks(test):
    paid, cancelled, hooks = [], [], []
    handlers = [
        taking(Paid, paid, ordering="key", batch=3, prefetch=20, on_assigned=hooks.append),
        taking(Cancelled, cancelled, ordering="key", batch=2, on_assigned=hooks.extend),
    ]
    await run(test, handlers, [Paid(), Cancelled()] * 6)
    assert (paid, cancelled) == ([[Paid()] * 3] * 2, [[Cancelled()] * 2] * 3)
    assert hooks == [[("t", 0)], ("t", 0)]


async def test_each_handler_has_its_own_timeout_and_fatal_errors(test):
    async def slow(event):
        await test.clock.sleep(2)
        raise KeyError("late")

    shared = {"group": "g", "ordering": "none", "concurrency": 2, "dead_letter": "dead"}
    patient = subscriber("t", **shared, payload=Paid, fatal=KeyError)(slow)
    hasty = subscriber("t", **shared, payload=Shipped, timeout=1, retry=Retry(attempts=2, initial=1))(slow)
    await run(test, [hasty, patient], [Paid(), Shipped()])
    errors = [letter.errors[-1][1].partition(":")[0] for letter in test.dead_letters("dead")]
    assert (errors, test.attempts("g")) == (["KeyError", "timeout"], [1, 1, 2])


async def test_own_decoders_choose_among_values_that_are_not_json(test):
    seen, events = [], [Shipped(), Cancelled()]
    handlers = [
        taking(kind, seen, decode=msgspec.msgpack.Decoder(kind).decode) for kind in (Cancelled, Shipped)
    ]
    await run(test, handlers, map(msgspec.msgpack.encode, events))
    assert seen == events


async def test_a_handler_gets_only_its_own_topics(test):
    paid, rest = [], []
    await run(test, [taking(Paid, paid, "t2"), taking(dict, rest, "t*")], [Paid(cents=1)])
    await test.publish("t2", Paid(cents=2))
    await test.settle()
    assert (paid, rest) == ([Paid(cents=2)], [{"type": "paid", "cents": 1}])


@pytest.mark.parametrize(
    ("kinds", "members"),
    [([Paid, Cancelled, dict], 1), ([Paid, Cancelled] * 2, 2), ([Paid, Paid, Cancelled, Cancelled], 2)],
)
def test_members_with_the_same_handlers_may_share_records(kinds, members):
    assert len(combine([taking(kind) for kind in kinds])) == members


@pytest.mark.parametrize("kinds", [[dict, bytes], [Paid, Paid | Cancelled], [Paid, Cancelled, Paid]])
def test_members_that_would_take_each_others_records_are_refused(kinds):
    with pytest.raises(GroupConflictError, match=r"take each other's records.*separate groups"):
        combine([taking(kind) for kind in kinds])


@pytest.mark.parametrize(
    ("one", "other", "exclude", "shared"),
    [
        ("eu.*", "*.orders", [], "eu.orders"),
        ("eu.*", "*.orders", ["eu.orders"], "eu..orders"),
        ("eu.*", "*.orders", ["eu.*"], None),
        ("eu.*", "*", ["eu.*"], None),
        ("eu.*", "us.*", [], None),
        ("a?c", "?b?", [], "abc"),
        ("a?", "??c*", [], None),
        ("*", "*", [], "?"),
    ],
)
def test_patterns_that_could_match_one_topic_are_refused(one, other, exclude, shared):
    handlers = [taking(dict, topics=one), taking(bytes, topics=other, exclude=exclude)]
    if shared is None:
        assert len(combine(handlers)) == 2
    else:
        with pytest.raises(GroupConflictError) as refusal:
            combine(handlers)
        assert f"records of {shared}," in str(refusal.value)


async def test_tagged_handlers_with_partly_overlapping_patterns_get_all_their_records(test):
    paid, cancelled = [], []
    handlers = [taking(Paid, paid, "t*"), taking(Cancelled, cancelled, "*t")]
    await run(test, handlers, [Paid(), Cancelled()] * 3)
    assert (len(paid), len(cancelled)) == (3, 3)


async def test_a_test_bus_refuses_two_functions_for_the_same_records(bus):
    @bus.subscriber("orders", group="shop")
    async def bill(order: dict): ...

    @bus.subscriber("orders", group="shop")
    async def mail(order: dict): ...

    with pytest.raises(GroupConflictError, match=r"bill and .*mail would take"):
        async with TestBus(bus) as test:
            await test.settle()


def test_differing_options_are_reported(caplog):
    combine([taking(Paid, dead_letter="a", concurrency=8), taking(Shipped, dead_letter="b", where="json.eu")])
    assert "the filter 'json.eu' also skips records" in caplog.text
    assert "all run with dead_letter='a'" in caplog.text
    assert "all run with concurrency=1" in caplog.text
    with pytest.raises(GroupConflictError, match="the same ordering"):
        combine([taking(Paid, ordering="key"), taking(Shipped)])


@pytest.mark.parametrize(("kind", "value"), [(Paid | Cancelled, Paid()), (Shipped, Shipped()), (str, "a")])
def test_an_alias_is_decoded_like_its_type(kind, value):
    alias = TypeAliasType("alias", kind)
    assert decoder_for(alias)(to_value(value)) == decoder_for(alias | None)(to_value(value)) == value


def model(name, **fields):
    return pydantic.create_model(name, **{key: (it, ...) for key, it in fields.items()})


In, Out = model("In", cents=int), model("Out", cents=int)
Noted = pydantic.create_model("Noted", cents=(int, ...), note=(str, ""))


@pytest.mark.parametrize(
    "kind", [In | Out, Noted | Out, list[In | Out], model("Envelope", events=list[In | Out] | None)]
)
def test_a_union_whose_members_cannot_be_told_apart_is_refused(kind, bus):
    with pytest.raises(InvalidArgumentError, match=r"cannot tell \w+ from Out; give each a tag"):
        taking(kind)
    with pytest.raises(InvalidArgumentError, match="cannot tell"):
        decoder_for(kind)


@pytest.mark.parametrize(
    "other", [Noted(cents=1), model("Text", cents=str)(cents="1"), model("N", n=int)(n=1)]
)
def test_a_union_without_tags_is_taken_if_each_member_comes_back(other):
    decode = decoder_for(In | type(other))
    assert [decode(to_value(each)) for each in (In(cents=1), other)] == [In(cents=1), other]


Card, Account = model("Card", number=str), model("Account", iban=str)
Day, Night = Enum("Day", {"NOON": "noon"}), Enum("Night", {"LATE": "late"})


class Tree(pydantic.BaseModel):
    left: "Tree | None"  # noqa: UP037


class Twin(pydantic.BaseModel):
    left: "Twin | None"  # noqa: UP037


@pytest.mark.parametrize(
    "fields",
    [
        [(Card, Card(number="1")), (Account, Account(iban="1"))],
        [(In, In(cents=1)), (Noted, Noted(cents=1))],
        [(Card | None, None), (Account, Account(iban="1"))],
        [(Card, Card(number="1")), (str, "1")],
        [(float, 1.5), (str, "1.5")],
        [(Day, Day.NOON), (Night, Night.LATE)],
        [(Literal["paid"], "paid"), (str, "any other")],
    ],
)
def test_a_union_is_taken_if_the_type_of_a_field_tells_its_members_apart(fields):
    one, other = (model("Event", data=kind)(data=value) for kind, value in fields)
    decode = decoder_for(type(one) | type(other))
    assert [decode(to_value(each)) for each in (one, other)] == [one, other]


@pytest.mark.parametrize(
    "kinds",
    [(In, Out), (Card | None, Account | None), (float, int), (str, Literal["a"]), (Day, str), (Tree, Twin)],
)
def test_a_union_is_refused_if_the_types_of_its_fields_share_values(kinds):
    with pytest.raises(InvalidArgumentError, match="cannot tell One from Other"):
        decoder_for(model("One", data=kinds[0]) | model("Other", data=kinds[1]))


def test_a_model_with_a_class_attribute_named_metadata_is_taken():
    class Row(pydantic.BaseModel):
        metadata: ClassVar[object] = object()  # SQLModel has one.
        cents: int

    assert decoder_for(Row)(b'{"cents": 1}') == Row(cents=1)


def test_a_union_with_a_discriminator_is_taken():
    by_sign = pydantic.Discriminator(lambda value: "in" if value["cents"] > 0 else "out")
    union = Annotated[In, pydantic.Tag("in")] | Annotated[Out, pydantic.Tag("out")]
    assert decoder_for(Annotated[union, by_sign])(b'{"cents": -1}') == Out(cents=-1)
    for field in ((Annotated[union, by_sign], ...), (union, pydantic.Field(discriminator=by_sign))):
        envelope = pydantic.create_model("Envelope", event=field)
        assert decoder_for(envelope)(b'{"event": {"cents": -1}}').event == Out(cents=-1)


@pytest.mark.parametrize("kinds", [[Paid], [Paid, Cancelled], [Paid | Cancelled]])
@pytest.mark.parametrize("options", [{}, {"ordering": "key"}, {"semantics": "exactly_once"}])
async def test_unknown_types_can_be_skipped_but_broken_records_cannot(test, bus, kinds, options, caplog):
    caplog.set_level("INFO")
    seen, broken = [], [{"type": "paid", "cents": "many"}, {"type": None}, b"[", b""]
    handlers = [taking(kind, seen, dead_letter="dead", on_unknown_type="skip", **options) for kind in kinds]
    await run(test, handlers, [Shipped(), *broken, Paid(), Shipped()])
    assert (seen, len(test.dead_letters("dead"))) == ([Paid()], len(broken))
    assert await lag(bus) == 0
    assert caplog.text.count("records with type='shipped' have no handler") == 1


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_skipping_does_not_acknowledge_an_earlier_record_that_fails(test, bus, ordering, semantics):
    seen = []

    @subscriber("t", group="g", on_unknown_type="skip", batch=3, ordering=ordering, semantics=semantics)
    async def handle(events: list[Paid], records: list[holdfast.Record]):
        if any(each.attempt == 1 for each in records):
            raise OSError
        seen.extend(each.cents for each in events)

    await run(test, [handle], [Paid(cents=1), Shipped(), Paid(cents=2), Shipped()])
    await test.advance(10)
    assert (sorted(seen), await lag(bus)) == ([1, 2], 0)


async def test_an_old_tag_that_the_decoder_translates_is_not_skipped(test):
    def upgrade(value):
        return Paid.model_validate_json(value.replace(b"payed", b"paid"))

    seen = []
    await run(
        test, [taking(Paid, seen, decode=upgrade, on_unknown_type="skip")], [Shipped(), {"type": "payed"}]
    )
    assert seen == [Paid()]


@pytest.mark.parametrize("kinds", [[Paid], [Paid, Cancelled]])
async def test_the_warning_about_an_unknown_type_names_the_option(test, kinds, caplog):
    handlers = [taking(kind, dead_letter="dead") for kind in kinds]
    await run(test, handlers, [Shipped(), {"type": "paid", "cents": "many"}])
    assert caplog.text.count('on_unknown_type="skip"') == 1
