"""The router over a replica: what it copies, in which order, and when it waits."""

from __future__ import annotations

import json
import random
from collections import Counter

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.routing import source
from holdfast.cluster.routing.router import Router
from holdfast.cluster.routing.rule import Rule
from holdfast.cluster.routing.trials import Trial
from holdfast.conditions import Condition
from holdfast.conditions.budget import Budget
from holdfast.errors import OutcomeUnknownError, OverloadedError
from holdfast.headers import route_origin
from holdfast.records import Compression, encode_batch, partition_for
from holdfast.storage import journal, topics
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2, routes_pb2
from tests.support.replica_kit import trim
from tests.support.routing_kit import Routed, record, set_route


def test_a_copy_keeps_value_time_and_headers_and_names_its_original():
    bus = Routed("a", "b", "c")
    bus.do(set_route("first", "a", to="b", where="json.n > 1", new_key="json.who"))
    bus.do(set_route("second", "b", to="c"))
    value = b'{"n": 2, "who": 17}'
    bus.publish("a", record(b'{"n": 1}'), record(value, b"k", traceparent="t"), partition=1)
    bus.drain()
    assert bus.records("b") == [record(value, b"17", traceparent="t", **{"holdfast-route": "first/a/1/1"})]
    (last,) = bus.records("c")
    assert last.headers[1:] == (("holdfast-route", b"second/b/%d/0" % partition_for(b"17", 2)),)


def test_a_pattern_reads_a_later_topic_from_its_first_record():
    bus = Routed("out")
    bus.do(set_route("r", "orders.*", to="out", earliest=False))
    bus.drain()
    bus.topic("orders.eu")
    bus.publish("orders.eu", record(b"1"))
    bus.drain()
    assert bus.values("out") == [b"1"]


def test_errors_are_counted_and_kept_as_dead_letters_and_stop_nothing():
    bus = Routed("a", "failed")
    bus.topic("out", max_record_bytes=40)
    bus.do(set_route("r", "a", to="out", where="json.n > 0", new_key="json.who", dead_letter_topic="failed"))
    bad = [b"\xff not JSON", b"{}", b'{"n": 1, "who": []}', b'{"n": 1, "who": "%s"}' % (b"x" * 30)]
    fits = b'{"n": 1, "who": "x"}'.ljust(39)
    bus.publish("a", *map(record, [*bad, fits]))
    bus.drain()
    letters = list(map(record_format.read, bus.records("failed")))
    assert (bus.values("out"), [each.record.value for each in letters]) == ([fits], bad)
    assert (letters[0].death.group, letters[0].death.errors[0][1]) == (
        "_route/r",
        "the value is not JSON; first select the JSON records by a header or the key",
    )
    route = bus.route("r")
    assert (route.counts.routed, route.counts.errors, route.lag) == (1, 4, 0)
    assert route.counts.last_error == "a[0]@3: the record has 79 bytes, and the target takes 40"


def test_a_redriven_record_is_copied_only_by_the_route_that_gave_it_up():
    bus = Routed("a", "mine", "other", "failed")
    bus.do(set_route("r", "a", to="mine", where="json.n > 0", dead_letter_topic="failed"))
    bus.do(set_route("s", "a", to="other"))
    bus.publish("a", record(b"{}"))
    bus.drain()
    bus.do(set_route("r", "a", to="mine"))
    (letter,) = map(record_format.read, bus.records("failed"))
    bus.publish("a", record_format.redriven(letter, for_group=True))
    bus.drain()
    assert bus.values("other") == [b"{}"]
    assert [each.headers for each in bus.records("mine")] == [(("holdfast-route", b"r/a/0/1"),)]


@pytest.mark.parametrize(("addressed", "copied"), [(False, [b"{}"]), (True, [])])
def test_a_copy_in_another_topic_is_new_to_routes_unless_it_has_an_addressee(addressed, copied):
    """An import under another name brings an addressed copy together with its original."""
    bus = Routed("a", "b", "mine", "other", "failed")
    bus.do(set_route("r", "a", to="mine", where="json.n > 0", dead_letter_topic="failed"))
    bus.do(set_route("s", "b", to="other"))
    bus.publish("a", record(b"{}"))
    bus.drain()
    (letter,) = map(record_format.read, bus.records("failed"))
    bus.publish("b", record_format.redriven(letter, for_group=addressed, target="b"))
    bus.drain()
    assert bus.values("other") == copied


def test_copies_follow_the_order_of_the_log_across_partitions_and_topics():
    bus = Routed("a", "b", "out")
    for number, (topic, partition) in enumerate([("b", 1), ("a", 0), ("a", 1), ("b", 1), ("a", 0)]):
        bus.publish(topic, record(b"%d" % number), partition=partition)
    bus.do(set_route("r", "a", "b", to="out", new_key="'same'"))
    bus.drain()
    assert bus.values("out") == [b"0", b"1", b"2", b"3", b"4"]


def test_a_route_reads_no_further_than_appends_have_been_reported():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"reported"))
    horizon = bus.index
    bus.publish("a", record(b"only visible"))
    bus.commit(bus.plan(horizon=horizon))
    assert bus.values("out") == [b"reported"]


def test_steps_without_copies_gather_and_a_match_behind_many_others_arrives():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out", where="key == 'x'"))
    bus.publish("a", record(b"other"))
    assert not bus.plan()
    assert 0.1 <= bus.router.due() < 0.2
    bus.publish("a", *[record(b"other")] * 30_000, record(b"match", b"x"))
    bus.drain()
    assert (bus.values("out"), bus.route("r").lag) == ([b"match"], 0)


def test_a_waiting_route_says_why_counts_what_it_misses_and_holds_up_no_other_route():
    bus = Routed("a", "full", "free")
    for target in ("full", "free"):
        bus.do(set_route(target, "a", to=target))
    bus.publish("a", record(b"1"), record(b"2"))
    bus.publish("a", record(b"3"))
    free, full = bus.plan()
    bus.commit([free])
    bus.router.refused(full, OverloadedError("group g is behind; publish again", retry_after_ms=500), bus.now)
    assert (bus.router.waiting(), bus.router.due()) == ({"full": "group g is behind"}, 0.5)
    assert not bus.plan()
    bus.do(trim(topics.find(bus.w, "a").id, 0, 2))
    bus.now = 0.5
    bus.commit(bus.plan())
    assert (bus.route("full").counts.missed, bus.values("full"), len(bus.router.waiting())) == (2, [], 1)
    bus.drain()
    assert (bus.values("full"), len(bus.values("free")), bus.router.waiting()) == ([b"3"], 3, {})


def test_a_route_waits_at_a_damaged_batch_and_asks_for_its_repair():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"1"))
    key = journal.row_key(bus.index)
    whole = bus.w.get(Table.JOURNAL, key)
    bus.w.put(Table.JOURNAL, key, whole[:-1] + b"?")
    bus.publish("a", record(b"2"), partition=1)
    assert not bus.plan()
    assert ([each.key for each in bus.router.damage], list(bus.router.waiting())) == ([key], ["r"])
    bus.w.put(Table.JOURNAL, key, whole)
    bus.drain()
    assert (bus.values("out"), bus.router.waiting()) == ([b"1", b"2"], {})


def test_routes_share_one_decoding_and_evaluate_a_header_once_for_each_value(monkeypatch):
    bus = Routed("a", "out")
    for number in range(10):
        bus.do(set_route(f"r{number}", "a", to="out", where=f"headers.kind == '{number}'"))
    bus.publish("a", *[record(b"v", kind=str(at % 20), id=str(at)) for at in range(400)])
    calls = Counter()
    for owner, name in ((source, "decode_batch"), (Condition, "evaluate")):
        stock = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, n=name, f=stock: calls.update([n]) or f(*args))
    bus.drain()
    assert len(bus.values("out")) == 200
    assert calls == {"decode_batch": 1, "evaluate": 10 * 19 + 200}


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("headers.a == headers['b-c'] || !has(headers.d) && 'e' in headers", {"a", "b-c", "d", "e"}),
        ("json[headers.a] == 1", {"a"}),
        ("size(headers) == 1", None),
        ("headers[headers.a] == 'x'", None),
    ],
)
def test_a_condition_knows_the_headers_that_it_reads(text, names):
    assert Condition(text).header_names == names


@pytest.mark.parametrize("seed", range(20))
def test_each_match_is_copied_once_and_in_order_whatever_happens_to_the_steps(seed):
    rng = random.Random(seed)
    bus = Routed("a", "b")
    bus.topic("out", 3)
    bus.do(set_route("r", "a", "b", to="out", where="headers.copy == 'yes'", new_key="json.who"))
    bus.router, late, wanted = Router(max_step_bytes=2_000), [], []
    for _ in range(60):
        batch = []
        for _ in range(rng.randrange(1, 6)):
            value = json.dumps({"who": rng.randrange(4), "n": rng.random()}).encode()
            batch.append(record(value, copy=rng.choice(["yes", "no"])))
        wanted += [each.value for each in batch if each.headers[0][1] == b"yes"]
        bus.publish(rng.choice("ab"), *batch, partition=rng.randrange(2))
        bus.now += rng.random()
        steps, fate = bus.plan(), rng.random()
        late += steps
        if fate < 0.5:
            bus.commit(steps)
        elif fate < 0.8:
            for step in steps:
                bus.router.refused(step, OutcomeUnknownError("no answer"), bus.now)
        else:
            bus.router = Router(max_step_bytes=2_000)
        if late and rng.random() < 0.4:
            bus.run(rng.choice(late[-3:]).framed)
    bus.drain()
    copies = bus.records("out")
    assert len({route_origin(each.headers) for each in copies}) == len(copies) == bus.route("r").counts.routed
    for who in range(4):
        got = [each.value for each in copies if each.key == b"%d" % who]
        assert got == [value for value in wanted if json.loads(value)["who"] == who]


def test_event_times_that_are_far_apart_stop_no_route():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    times = [-1, (1 << 63) - 1, -(1 << 63), 5]
    for first in (0, 1):
        for time_us in times[first:]:
            bus.publish("a", record_format.Plain(b"", b"v", time_us))
        bus.drain()
    assert [each.timestamp_us for each in bus.records("out")] == times + times[1:]


def test_a_large_batch_is_copied_in_steps_of_many_records():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", *[record(b"x" * 1_024)] * 8_000)
    (step,) = bus.plan()
    assert step.op.counts.routed > 1_000


def test_a_turn_counts_the_decompressed_size_of_records():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out", where="key == 'x'"))
    batch = encode_batch([b"x" * (1 << 20)] * 12, compression=Compression.ZSTD)
    op = log_pb2.AppendOp(topic_id=topics.find(bus.w, "a").id)
    op.batches.add(count=12, length=len(batch))
    bus.do(encode_op(log_pb2.Op(append=op), [batch]))
    assert 0 < passed_in_one_scan(bus) < 12


def test_a_turn_counts_the_steps_of_a_costly_condition():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out", where=" || ".join(["1 in json"] * 50)))
    bus.publish("a", *[record(json.dumps([0] * 100).encode())] * 20)
    assert passed_in_one_scan(bus) == 3


def test_a_trial_counts_the_steps_of_a_costly_condition():
    bus = Routed("a")
    bus.publish("a", *[record(json.dumps([0] * 30_000 + [last]).encode()) for last in (1, 2, 1)])
    rule = Rule("", routes_pb2.RouteDefinition(where="1 in json"))
    trial, turns = Trial(bus.w, topics.find(bus.w, "a"), rule, 100), 0
    while trial.step(bus.w, Budget()):
        turns += 1
    assert (trial.result.matches, trial.result.others) == (2, 1)
    assert turns >= 6


def test_records_whose_condition_and_key_take_many_turns_are_copied_once_and_in_order():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out", where="1 in json.l", new_key="json.k" + " " * 2_000))
    values = [json.dumps({"k": "x", "l": [0] * 30_000 + [n % 3, -n]}).encode() for n in range(8)]
    for number, value in enumerate(values):
        bus.publish("a", record(value), partition=number % 2)
    bus.drain()
    assert [(each.key, each.value) for each in bus.records("out")] == [(b"x", it) for it in values[1::3]]


def passed_in_one_scan(bus):
    """Return how many records the router judges before it lets the event loop serve others."""
    bus.router.touch(bus.router.load(bus.w), bus.index)
    bus.router.scan(bus.w, 0.0, bus.time_us, Budget())
    (step,) = bus.router.steps(1.0)
    return step.op.moves[0].to_offset
