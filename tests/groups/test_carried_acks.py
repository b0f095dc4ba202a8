"""What a call of Receive costs, and what happens if only its acks or only its lease reach the log."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from holdfast import Nack
from holdfast.cluster.commands import check_op
from holdfast.cluster.delivery.group.outcomes.settle_handler import SettleHandler
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import reshape
from holdfast.errors import (
    HoldfastError,
    InvalidArgumentError,
    LimitExceededError,
    OverloadedError,
    StorageFullError,
)
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.services.consume import receive_call
from tests.support.sim_callers import ReceiveStage


class Scene(ReceiveStage):
    """Counts log entries, and lets the log refuse one kind of operation."""

    refuses = None

    def fill(self, count, ordering="key", **options):
        """Publish records with different keys. Their values are their offsets."""
        self.begin("", ordering, **options)
        self.do(lambda bus: bus.publish_many("t", [str(at) for at in range(count)], range(count)))

    def configure(self, **settings):
        self.front.delivery = replace(DeliverySettings(), **settings)
        for node_id in list(self.sim.ids):
            self.sim.crash(node_id)
            self.start(node_id)
        self.sim.elect()

    @property
    def entries(self):
        return self.sim.leader().engine.status().last_log_index

    @property
    def lag(self):
        return sum(each.records for each in self.do(lambda bus: bus.lag("g", linearizable=True)))

    def warm_up(self, **more):
        """Make calls until the caller has all its receivers, and return the last response."""
        held = {}
        for _ in range(3):
            held = self.receive(1, acks=held.values(), **more)
        return held

    def cost(self, callers=1, records=1, carries=True):
        """Return the log entries and the seconds for one round of all callers."""
        marks = []

        async def call(bus):
            acks = []
            for _ in range(25):
                acks = [each.token for each in await bus.receive("g", records, wait=1, acks=acks)]
                assert len(acks) == records
                if not carries:
                    assert await bus.settle(acks) == {}
                    acks = []
                marks.append((self.entries, self.sim.world.now))
            await bus.settle(acks)

        self.do(lambda bus: asyncio.gather(*(call(bus) for _ in range(callers))))
        return [(new - old) / 20 for old, new in zip(marks[-20 * callers - 1], marks[-1], strict=True)]


@pytest.fixture
def scene(request, monkeypatch):
    made, propose = Scene(getattr(request, "param", LATEST)), EngineBridge.propose
    made.proposed = []

    def propose_or_refuse(bridge, op, *more):
        made.proposed.append(check_op(op))
        if made.refuses and made.proposed[-1].HasField(made.refuses):
            raise StorageFullError("no room")
        return propose(bridge, op, *more)

    monkeypatch.setattr(EngineBridge, "propose", propose_or_refuse)
    yield made
    made.front.close()
    assert made.front.loops.errors == []


# -- the cost of a call --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("scene", "ordering", "records", "carries", "entries"),
    [
        (LATEST, "key", 1, True, 1),
        (LATEST, "key", 16, True, 1),
        (LATEST, "none", 16, True, 1),
        (LATEST, "partition", 1, True, 2),
        (LATEST, "key", 1, False, 2),
    ],
    indirect=["scene"],
)
def test_a_lone_caller_waits_only_for_its_own_entries(scene, ordering, records, carries, entries):
    scene.configure(settle_delay=0.5)
    scene.fill(25 * records, ordering)
    counted, seconds = scene.cost(records=records, carries=carries)
    assert counted == entries
    assert seconds < 0.05


def test_callers_that_come_while_an_entry_is_in_flight_share_the_next(scene):
    scene.configure(settle_delay=0.5)
    scene.fill(12)
    # These calls make two receivers join for each of the three callers.
    scene.settle(*[token for _ in range(6) for token in scene.receive(1).values()])

    async def call_in_turn(bus):
        held = [await bus.receive("g") for _ in range(3)]
        before, calls, followers = scene.entries, [], [node.node_id for node in scene.sim.followers()]
        for node_id in followers:
            scene.sim.pause(node_id)
        for (each,) in held:
            calls.append(asyncio.create_task(bus.receive("g", acks=[each.token])))
            await asyncio.sleep(0.01)
        for node_id in followers:
            scene.sim.resume(node_id)
        assert [len(each) for each in await asyncio.gather(*calls)] == [1, 1, 1]
        return scene.entries - before

    assert scene.do(call_in_turn) == 2


def test_a_slow_caller_gets_no_second_receiver_that_would_only_join_and_leave(scene):
    scene.fill(9)
    held = scene.receive(1)
    scene.sim.run_for(4)
    scene.proposed.clear()
    scene.receive(1, acks=held.values())
    scene.sim.run_for(4)
    assert [op for op in scene.proposed if op.HasField("reshape")] == []


@pytest.mark.parametrize("carries", [True, False])
def test_the_acks_of_a_response_are_applied_as_one_run(scene, monkeypatch, carries):
    scene.fill(100, "none")
    held, runs, ack = scene.receive(100), [], SettleHandler._ack

    def note(handler, offsets, *more, **named):
        runs.append(list(offsets.runs))
        return ack(handler, offsets, *more, **named)

    monkeypatch.setattr(SettleHandler, "_ack", note)
    assert (scene.receive(acks=held.values()) if carries else scene.settle(*held.values())) == {}
    assert (runs, scene.lag) == ([[0, 100]], 0)


def test_a_second_receiver_does_not_make_the_limit_refuse_another_caller(scene, monkeypatch):
    scene.configure(max_receivers_per_group=2)
    scene.fill(9)
    held = scene.warm_up()
    # The client would hide a refusal by a retry.
    monkeypatch.setattr(receive_call, "OverloadedError", InvalidArgumentError)
    scene.refuses = "settle"
    first = start_call(scene, held)
    scene.sim.run_for(0.1)
    second = start_call(scene, {})
    scene.sim.run_for(0.1)
    scene.refuses = None
    assert [values(scene.until(call)) for call in (first, second)] == [[("3", 1)], [("4", 1)]]
    with pytest.raises(InvalidArgumentError, match="2 calls have records"):
        scene.receive()


# -- only one half reaches the log ---------------------------------------------------------


def start_call(scene, held, **more):
    return scene.spawn(lambda bus: bus.receive("g", acks=held.values(), **more), scene.admin)


def values(response):
    return [(each.record.value.decode(), each.record.attempt) for each in response]


@pytest.mark.parametrize("seconds", [0.2, 2.5])
def test_a_response_waits_for_its_acks(scene, seconds):
    scene.fill(5)
    held = scene.warm_up()
    scene.refuses = "settle"
    call = start_call(scene, held)
    scene.sim.run_for(seconds)
    assert not call.done()
    scene.refuses = None
    assert values(scene.until(call)) == [("3", 1)]
    scene.crash()
    assert scene.lag == 2
    assert list(scene.receive()) == ["4"]


def test_a_caller_keeps_the_records_whose_acks_were_lost_with_the_leader(scene):
    scene.fill(5)
    held = scene.warm_up()
    scene.refuses = "settle"
    call = start_call(scene, held, request_id="r")
    scene.sim.run_for(0.2)
    call.cancel()
    scene.crash()
    scene.refuses = None
    assert list(scene.receive()) == ["4"]
    assert list(scene.receive(acks=held.values(), request_id="r")) == ["3"]
    assert (scene.last.refused, values(scene.last), scene.lag) == ({}, [("3", 1)], 2)


@pytest.mark.parametrize("timeout", [0.3, 2])
def test_a_call_that_fails_for_its_acks_gives_its_records_back(scene, timeout):
    scene.fill(4)
    held = scene.warm_up()
    scene.refuses = "settle"
    with pytest.raises(HoldfastError):
        scene.receive(acks=held.values(), timeout=timeout)
    scene.receive(wait=0.5)
    assert values(scene.last) == [("3", 1)]


def test_a_call_that_fails_for_its_lease_settles_its_acks_and_gives_its_records_back(scene):
    scene.fill(4)
    held = scene.warm_up()
    scene.refuses = "hold"
    with pytest.raises(StorageFullError):
        scene.receive(acks=held.values())
    scene.refuses = None
    assert scene.lag == 1
    scene.receive(acks=held.values())
    assert (scene.last.refused, values(scene.last)) == ({}, [("3", 1)])


def test_acks_that_a_seek_overtakes_are_refused_and_the_response_begins_at_the_new_position(scene):
    scene.fill(5)
    held = scene.warm_up()
    scene.refuses = "settle"
    call = start_call(scene, held, wait=1)
    scene.sim.run_for(0.1)
    scene.do(lambda bus: bus.seek_group("g", "t", "earliest"))
    scene.refuses = None
    response = scene.until(call)
    assert (list(response.refused), values(response)) == (list(held.values()), [("0", 1)])


@pytest.mark.quick
def test_a_response_names_the_carried_acks_that_the_group_refuses(scene):
    scene.fill(5)
    held = scene.warm_up()
    scene.do(lambda bus: bus.seek_group("g", "t", "earliest"))
    scene.receive(acks=held.values())
    assert (list(scene.last.refused), scene.lag) == (list(held.values()), 5)


@pytest.mark.parametrize("is_early", [False, True])
def test_a_retry_gets_the_same_answer(scene, is_early):
    """An early retry comes while the first attempt still waits for its acks."""
    scene.fill(9)
    held = scene.warm_up()
    scene.refuses = "settle" if is_early else None
    calls = []
    for _ in range(2):
        calls.append(start_call(scene, held, request_id="r"))
        scene.sim.run_for(0.1)
    assert [call.done() for call in calls] == [not is_early] * 2
    scene.refuses = None
    first, second = ([each.token for each in scene.until(call)] for call in calls)
    assert first == second
    assert (scene.settle(*first), scene.lag) == ({}, 5)


# -- rules of the group --------------------------------------------------------------------


def test_a_call_without_a_wait_gets_the_record_that_its_ack_frees(scene):
    scene.begin("a0 a1 a2 a3")
    held = {}
    for number in range(4):
        held = scene.receive(acks=held.values())
        assert list(held) == [f"a{number}"]


def test_a_nack_takes_effect_before_the_call_takes_records(scene):
    scene.fill(9)
    held = scene.warm_up()
    scene.receive(1, nacks=[Nack(*held.values())])
    assert values(scene.last) == [("2", 2)]


def test_a_lone_caller_keeps_the_rate_limit(scene):
    scene.fill(25, rate_limit=10)
    assert scene.cost()[1] == pytest.approx(0.1, rel=0.35)


def test_max_lease_counts_from_each_response(scene):
    scene.fill(9, ack_timeout=5, max_lease=6)
    held = {}
    for _ in range(5):
        held = scene.receive(1, acks=held.values())
        scene.sim.run_for(4)
    assert scene.settle(extensions=dict.fromkeys(held.values(), 60)) == {}
    scene.sim.run_for(3)
    scene.receive(wait=1)
    assert ("4", 2) in values(scene.last)
    assert scene.lag == 5


def sizes(scene, records, calls):
    """Return the number of records in each response to a lone caller."""

    async def call(bus):
        found, acks = [], []
        for _ in range(calls):
            acks = [each.token for each in await bus.receive("g", records, acks=acks)]
            found.append(len(acks))
        return found

    return scene.do(call)


def test_a_caller_of_few_keys_gets_full_responses(scene):
    """A caller that handles a response in parallel needs as long for one record as for four."""
    scene.begin(" ".join(f"{key}{number}" for number in range(60) for key in "abcde"))
    assert sum(sizes(scene, 4, 40)) >= 0.95 * 4 * 40


@pytest.mark.parametrize("limit", [{"tenant_concurrency": 4, "fair_by": "key"}, {"max_unacked": 4}])
def test_the_acked_records_take_nothing_from_the_limits_of_the_next_response(scene, limit):
    scene.begin(" ".join(f"a{number}" for number in range(24)), "none", **limit)
    assert sizes(scene, 4, 6) == [4] * 6


@pytest.mark.parametrize("limit", ["max_members_per_group", "max_members"])
def test_a_group_with_room_for_one_member_serves_one_caller(scene, monkeypatch, limit):
    check, only_one = reshape._check_members, {limit: 1}
    if limit == "max_members_per_group":
        scene.configure(**only_one)

    def check_lower_limit(context, op):
        check(SimpleNamespace(w=context.w, limits=replace(context.limits, **only_one)), op)

    monkeypatch.setattr(reshape, "_check_members", check_lower_limit)
    scene.fill(10)
    assert sizes(scene, 1, 9) == [1] * 9
    with pytest.raises(LimitExceededError):
        scene.receive()


def test_the_call_for_which_the_last_allowed_receiver_joins_is_not_refused(scene, monkeypatch):
    scene.configure(max_receivers_per_group=2)
    scene.fill(2)
    monkeypatch.setattr(receive_call, "OverloadedError", InvalidArgumentError)
    assert [list(scene.receive(1)) for _ in range(2)] == [["0"], ["1"]]


# -- what an operator sees -----------------------------------------------------------------


def test_the_limit_of_receivers_is_named_and_is_no_lack_of_workers(scene):
    scene.configure(max_receivers_per_group=3)
    scene.fill(20, "none", ack_timeout=60)
    for expected in ("workers", "workers", "receiver limit"):
        scene.receive(1)
        found = scene.do(lambda bus: bus.diagnose_group("g"))
        assert (found.bottleneck, found.more_workers_help) == (expected, expected == "workers")
    assert "delivery.max_receivers_per_group" in found.in_words()
    with pytest.raises(OverloadedError, match=r"delivery\.max_receivers_per_group"):
        scene.receive(1)


@pytest.mark.parametrize("ordering", ["key", "none"])
def test_the_second_receiver_of_a_busy_caller_is_no_free_slot(scene, ordering):
    scene.fill(30, ordering)
    held = scene.warm_up()
    found = scene.do(lambda bus: bus.diagnose_group("g"))
    assert (found.bottleneck, found.busy, found.handlers) == ("workers", 1, 1)
    scene.settle(*held.values())
    between_calls = scene.do(lambda bus: bus.diagnose_group("g"))
    assert (between_calls.bottleneck, between_calls.more_workers_help) == ("workers", True)
    assert "no worker asks for records" in between_calls.in_words()


def test_a_call_that_waits_for_a_key_is_a_free_slot(scene):
    scene.begin("a1 a2 a3 a4 a5 a6")
    scene.warm_up()

    async def diagnose_while_a_call_waits(bus):
        call = asyncio.ensure_future(bus.receive("g", wait=2))
        await asyncio.sleep(1)
        found = await bus.diagnose_group("g")
        assert not await call
        return found

    found = scene.do(diagnose_while_a_call_waits)
    assert (found.bottleneck, found.busy, found.handlers) == ("key", 1, 2)
