"""A pattern skips dead letters of dead letters, and a worker warns of the other ones."""

import re

import pytest

from holdfast import GroupDefinition, Nack, Record, RejectRecord, Retry
from holdfast.cli.output import groups as group_output
from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.group_view import group_message
from holdfast.headers import DEAD_NESTED, DEAD_TOPIC
from holdfast.records import encode_batch
from holdfast.v1 import log_pb2
from tests.support.live_kit import GROUP, Client, World, definition
from tests.support.skipping_kit import KINDS, offsets, skipped

GROUPS = {"billing": "orders.dead", "audit": "orders.audit.dead"}


async def take(bus, group, *, reject=False):
    """Settle what one call of Receive returns, and return the records."""
    got = await bus.receive(group, 100, wait=0)
    nacks = [Nack(each.token, "a bug", "reject") for each in got if reject]
    await bus.settle([each.token for each in got if not reject], nacks=nacks)
    return [each.record for each in got]


async def make_groups(bus, **options):
    for topic in ("orders.placed", *GROUPS.values()):
        await bus.create_topic(topic, partitions=1)
    for group, dead in GROUPS.items():
        await bus.put_group(group, GroupDefinition(patterns=["orders.*"], dead_letter=dead, **options))
    await bus.publish("orders.placed", "bad")


async def reject_all(bus, rounds=4):
    for _ in range(rounds):
        for group in GROUPS:
            await take(bus, group, reject=True)


async def where(bus, topic, offset, group):
    (found,) = (each for each in (await bus.find_record(topic, 0, offset)).groups if each.group == group)
    return found.outcome, found.caveat


@pytest.fixture
async def bus(client, test):
    """Return a client whose two groups have rejected an order, and each other's dead letters of it."""
    await make_groups(client)
    await reject_all(client)
    await test.advance(1)
    return client


def nested_offset(test, topic):
    (offset,) = (each.offset for each in test.records(topic) if DEAD_NESTED in dict(each.headers))
    return offset


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("batch", [1, 6])
@pytest.mark.parametrize("named", [False, True])
def test_every_kind_of_group_skips_and_counts_them_unless_it_names_the_topic(kind, batch, named):
    world = World({"t": 1})
    nested, moved, plain = [(DEAD_NESTED, b"t")], [(DEAD_NESTED, b"other")], [(DEAD_TOPIC, b"orders")]
    headers = [[], nested, plain, nested, moved, []]
    for first in range(0, 6, batch):
        keys = [b"%d" % offset for offset in range(first, first + batch)]
        data = encode_batch(keys, keys, None, headers[first : first + batch])
        op = log_pb2.AppendOp(topic_id=world.topics["t"])
        op.batches.add(count=batch, length=len(data))
        world.do(encode_op(log_pb2.Op(append=op), [data]))
    world.values.update({("t", 0, offset): b"%d" % offset for offset in range(6)})
    asked = definition(["t"] if named else [], patterns=["*"], **KINDS[kind])
    client = Client(world, "a", credits=100, definition=asked)
    world.settle_down()
    with world.store.read() as reader:
        stored = group_message(reader, GROUP).skipped_letters.count
    expected = ([0, 1, 2, 3, 4, 5], 0, 0) if named else ([0, 2, 4, 5], 2, 2)
    assert (sorted(offsets(client)), stored, skipped(world, "nested_letter")) == expected


async def test_the_circle_ends_and_the_owner_sees_the_skip(bus, test, capsys, caplog):
    assert [len(test.records(topic)) for topic in GROUPS.values()] == [2, 2]
    test.restart_broker()
    group = await bus.group("audit")
    assert (group.skipped_letters, group.last_skipped_topic) == (1, "orders.dead")
    group_output.group_result(group).print()
    assert "the group has skipped 1 nested dead letter, last in orders.dead" in capsys.readouterr().out
    assert group_output.as_dict(group)["skipped_letters"] == 1
    offset = nested_offset(test, "orders.dead")
    assert await where(bus, "orders.dead", offset, "audit") == ("filtered", "nested letter")
    told = [each.getMessage() for each in caplog.get_records("setup") if "client" in each.name]
    assert any(line.startswith("group audit: skipped 1 nested dead letter") for line in told)


async def test_a_group_that_names_the_topic_later_gets_the_letter_after_a_seek(bus, test):
    offset = nested_offset(test, "orders.dead")
    await bus.put_group("audit", GroupDefinition(topics=["orders.dead"]))
    assert await where(bus, "orders.dead", offset, "audit") == ("unknown", "filter changed")
    await bus.seek_group("audit", "orders.dead", "earliest")
    assert [each.offset for each in await take(bus, "audit")] == [0, 1]
    assert await where(bus, "orders.dead", offset, "audit") == ("done", None)


async def test_a_nested_letter_is_redriven_to_the_group_in_which_it_failed(bus):
    assert (await bus.redrive_dead_letters("orders.dead")).redriven == 2
    assert sorted(each.topic for each in await take(bus, "billing")) == ["orders.audit.dead", "orders.placed"]
    assert not await take(bus, "audit")


async def test_a_named_replay_skips_them_too_and_leaves_the_groups_count_alone(bus, test):
    replayed = []

    @test.subscriber("orders.*", group="audit", dead_letter=GROUPS["audit"], on_replay="run")
    async def audit(record: Record):
        replayed.append(record.topic)

    await bus.start_replay("again", "audit", start="earliest")
    await test.advance(15)
    info = await bus.replay_info("again")
    assert sorted(replayed) == ["orders.dead", "orders.placed"]
    assert (info.state, info.handled, info.filtered) == ("done", 2, 1)
    assert (await bus.group("audit")).skipped_letters == 1


async def test_copies_of_a_nested_letter_are_ordinary_records(bus, test):
    await bus.create_topic("triage", partitions=1)
    await bus.put_group("people", GroupDefinition(patterns=["tri*"]))
    await bus.set_route("collect", "orders.dead", to="triage", start="earliest")
    await test.advance(1)
    assert [DEAD_NESTED in dict(each.headers) for each in await take(bus, "people")].count(True) == 1

    # A program repairs a dead letter, and publishes it with its headers. The record fails again.
    await bus.publish("orders.placed", "repaired", headers=test.records("orders.dead")[0].headers)
    assert [each.value for each in await take(bus, "billing", reject=True)] == [b"repaired"]
    assert DEAD_NESTED not in dict(test.records("orders.dead")[-1].headers)


async def test_a_route_marks_its_dead_letter_of_a_dead_letter(bus, test):
    for topic in ("triage", "route.dead"):
        await bus.create_topic(topic, partitions=1)
    await bus.set_route(
        "r",
        ["orders.placed", "orders.dead"],
        to="triage",
        where="json.n > 0",
        dead_letter="route.dead",
        start="earliest",
    )
    await test.advance(1)
    marks = [dict(each.headers).get(DEAD_NESTED) for each in test.records("route.dead")]
    assert marks == [None, b"route.dead", b"route.dead"]


async def test_failing_filters_pass_no_record_in_a_circle(client, test):
    await make_groups(client, where="json.n > 0", on_filter_error="dead_letter")
    for _ in range(4):
        await reject_all(client, rounds=1)
        await test.advance(1)
    assert [len(test.records(topic)) for topic in GROUPS.values()] == [2, 2]


@pytest.mark.parametrize("ordering", ["partition", "key"])
@pytest.mark.parametrize(
    ("topics", "exclude", "calls", "advice"),
    [
        ("orders.*", [], 4, ["['orders.dead']"]),
        ("orders.*", ["*.test"], 4, ["['*.test', 'orders.dead']"]),
        ("orders.*", ["orders.dead"], 2, []),
        (["orders.*", "orders.dead"], [], 4, []),
        ("*.dead", [], 2, []),
    ],
)
async def test_a_worker_warns_once_if_a_pattern_also_matches_the_original(
    test, caplog, ordering, topics, exclude, calls, advice
):
    seen = []

    @test.subscriber("orders.placed", group="billing", retry=Retry(attempts=1), dead_letter="orders.dead")
    async def bill(order: str):
        raise RejectRecord("no")

    @test.subscriber(topics, group="shipping", exclude=exclude, ordering=ordering)
    async def ship(order: str):
        seen.append(order)

    for order in "ab":
        await test.publish("orders.placed", order)
        await test.advance(5)
    assert len(seen) == calls
    assert re.findall(r"group shipping: a pattern .* exclude=(\[.*\])", caplog.text) == advice
