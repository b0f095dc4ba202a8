"""The fast path leases what the search would have leased, and nothing else."""

import random
import subprocess
import sys
from unittest.mock import Mock

import pytest
from msgspec.structs import fields, replace

from holdfast.cluster.delivery.fetching.fast_path import permits_fast_path
from holdfast.cluster.delivery.group.send.sending import Sending
from holdfast.cluster.delivery.log.tails import MAX_TAIL_BYTES
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.results import AnyRows
from holdfast.errors import CorruptBatchError
from holdfast.v1 import bus_pb2
from tests.groups.delivery.kit import group, remove
from tests.support.live_kit import GROUP, ROOM, definition

each_ordering = pytest.mark.parametrize(
    "ordering", [bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE]
)


def play(seed, ordering):
    """Run a random story, and return what members and metrics have seen, and the count of fast deliveries."""
    rng, seen = random.Random(seed), []
    world, members = group(ordering, rng.randint(1, 3), credits=rng.choice((1, 2, 50)))
    for _ in range(120):
        member, partition, draw = rng.choice(members), rng.randrange(2), rng.random()
        if draw < 0.3:
            world.publish("t", partition, *rng.choices([b"", b"a", b"b", b"c"], k=rng.choice((1, 1, 1, 3))))
        elif draw < 0.85 and member.handed:
            place = min(member.handed)
            if draw < 0.82:
                member.ack(place)
            else:
                member.nack(place, rng.choice((bus_pb2.NACK_KIND_RETRY, bus_pb2.NACK_KIND_RELEASE)))
            world.leader.credit(member.session, 1)
        elif draw < 0.95:
            world.advance(rng.choice((0.01, 2)))
        elif draw < 0.965:
            world.trim("t", partition, world.end("t", partition))
        elif draw < 0.98:
            world.seek("t", partition, world.end("t", partition))
        elif draw < 0.995:
            member.disconnect()
            member.connect()
        elif world.end("t", 0) > world.floor():
            remove(world, world.end("t", 0) - 1)
        world.run()
        seen.append([(dict(each.handed), each.session.holder.credits, len(each.told)) for each in members])
    return (seen, world.events), sum(each.fast_deliveries for each in members)


@each_ordering
def test_members_and_metrics_see_the_same_with_and_without_the_fast_path(monkeypatch, ordering):
    short = [play(seed, ordering) for seed in range(12)]
    assert sum(count for _, count in short) > 60
    monkeypatch.setattr(Sending, "can_take_fast_path", False)
    for seed, (seen, _) in enumerate(short):
        assert play(seed, ordering) == (seen, 0), seed


def test_an_option_that_is_not_listed_needs_a_search():
    names = [each.name for each in fields(Definition)]
    searching = {name for name in names if not permits_fast_path(replace(Definition(), **{name: object()}))}
    assert searching == {
        *(
            "semantics",
            "max_lease_ms",
            "where",
            "dead_letter_filter_errors",
            "rate_limit",
            "rate_limit_seconds",
        ),
        *("fair_by", "tenant_rate", "tenant_rate_seconds", "tenant_concurrency"),
    }


@each_ordering
def test_a_new_record_does_not_pass_an_older_one_of_another_partition(ordering):
    world, (member,) = group(ordering, 1, credits=1)
    world.publish("t", 0, random.Random(1).randbytes(MAX_TAIL_BYTES))
    member.woken = False  # This is how a stream waits whose search has to be continued later.
    world.publish("t", 1, b"new")
    assert member.seen == []


@each_ordering
def test_the_batches_of_one_report_share_a_delivery(monkeypatch, ordering):
    world, (member,) = group(ordering, 1)
    touched, touch = [], world.leader.touch
    monkeypatch.setattr(world.leader, "touch", touched.extend)
    world.publish("t", 0, b"a")
    world.publish("t", 1, b"b")
    touch(touched)
    world.run()
    assert [each.lease for each in member.handed.values()] == [1, 1]


def test_a_group_whose_change_cannot_be_read_yet_gets_no_push():
    world, (member,) = group(bus_pb2.ORDERING_PARTITION, 1)
    world.leader.changed([AnyRows(GROUP)], world.index + 2)
    world.publish("t", 0, b"a")
    assert (member.fast_deliveries, member.woken) == (0, True)


def waiting_stream(world, name):
    """Join another group, whose member has found no records."""
    start = bus_pb2.SubscribeStart(group=name, protocol=2, member_id="m", credits=9, definition=definition())
    session = world.leader.join(check_start(start, max_credits=9), lambda: None)
    world.run()
    while world.leader.next_message(session):
        pass
    assert world.read(lambda reader: world.leader.fetch(reader, session, ROOM)) is None
    world.leader.attach(session, stream := Mock(session=session))
    return stream


def test_all_groups_share_one_read_and_an_ack_needs_none():
    world, (member,) = group(bus_pb2.ORDERING_KEY, 1)
    others = [waiting_stream(world, f"other{n}") for n in range(5)]
    world.advance(1)
    read = world.group.state.context.read = Mock(wraps=world.store.read)
    world.publish("t", 0, b"a")
    assert [each.push.call_count for each in others] == [1] * 5
    member.ack(("t", 0, 0))
    world.advance(1)
    assert (world.floor(), read.call_count) == (1, 1)


@pytest.mark.parametrize(
    ("error", "reason"), [(CorruptBatchError("x"), "CORRUPT_BATCH"), (KeyError(), "INTERNAL")]
)
def test_an_error_ends_only_the_stream_that_has_met_it(error, reason):
    world, _ = group(bus_pb2.ORDERING_KEY, 1)
    failing, healthy = waiting_stream(world, "failing"), waiting_stream(world, "healthy")
    failing.push.side_effect = error
    world.publish("t", 0, b"a")
    assert failing.session.ended.reason == reason
    assert (healthy.session.ended, healthy.push.call_count) == (None, 1)


@pytest.mark.release
@pytest.mark.timeout(1_800)
def test_the_tests_of_groups_pass_without_the_fast_path(pytestconfig):
    chosen = ["tests/groups", "--ignore=tests/groups/e2e", "-m", "not release", "-k", "not fast_path"]
    command = [sys.executable, "-m", "pytest", "--no-fast-path", "-q", *chosen]
    run = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
