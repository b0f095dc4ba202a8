"""Callers of Receive get a named replay if they ask for it. See tests/contract too."""

import asyncio
import pickle

import msgspec
import pytest

from holdfast import GroupDefinition, Retry
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import reshape
from holdfast.common.feature_levels import RECEIVED_REPLAYS
from holdfast.errors import InvalidArgumentError
from holdfast.rpc.services.consume.receive_tokens import decode
from holdfast.rpc.services.consume.received_group import ReceivedGroup
from tests.support.sim_callers import TopicStage


class Scene(TopicStage):
    """Has the group ``g``, which has handled some records."""

    def begin(self, values, ordering="key", **options):
        self.options = {"ordering": ordering, "ack_timeout": 30, "retry": Retry(initial=0)}
        self.define()
        self.publish(values)
        while held := self.receive(1000, takes_replays=False):
            self.settle(*held.values())
        self.define(**options)
        self.sim.run_for(1)

    def define(self, **options):
        self.do(lambda bus: bus.put_group("g", GroupDefinition(topics=["t"], **self.options | options)))

    def publish(self, values):
        """Publish values such as ``a1``, whose key is all but the last character."""
        keys, headers = [value[:-1] for value in values], {"customer": "c"}

        async def publish(bus):
            async with bus.transaction() as transaction:
                for key, value in zip(keys, values, strict=True):
                    transaction.publish("t", value.encode(), key, headers=headers)

        self.do(publish)

    def replay(self, **options):
        self.do(lambda bus: bus.start_replay("fix", "g", start="earliest", **options))

    @property
    def info(self):
        return self.do(lambda bus: bus.replay_info("fix"))

    def receive(self, records=10, takes_replays=True, **more):
        self.last = self.do(lambda bus: bus.receive("g", records, takes_replays=takes_replays, **more))
        return {each.record.value.decode(): each.token for each in self.last}

    def settle(self, *acks):
        return [error.reason for error in self.do(lambda bus: bus.settle(acks)).values()]

    def crash(self):
        leader = self.sim.leader().node_id
        self.sim.crash(leader)
        self.sim.elect()
        self.start(leader)

    def work(self, seconds, records=10, busy=0.0, callers=1):
        """Let callers receive and ack for a while, and return their records."""
        got, end = [], self.sim.world.now + seconds

        async def call(bus):
            acks = []
            while self.sim.world.now < end:
                held = await bus.receive("g", records, wait=1, acks=acks, takes_replays=True)
                got.extend(each.record for each in held)
                acks = [each.token for each in held]
                await asyncio.sleep(busy)
            await bus.settle(acks)

        self.do(lambda bus: asyncio.gather(*(call(bus) for _ in range(callers))))
        return got


@pytest.fixture
def scene(request):
    made = Scene(getattr(request, "param", LATEST))
    yield made
    made.front.close()
    assert made.front.loops.errors == []


def numbered(prefix, count):
    return [f"{prefix}{number}." for number in range(count)]


def test_only_callers_that_ask_get_replayed_records_and_live_records_go_first(scene, monkeypatch):
    scene.begin(["a0", "b0"])
    scene.replay()
    assert scene.receive(takes_replays=False, wait=2) == {}
    assert "takes_replays" in scene.info.reason
    scene.publish(["c0"])
    live = scene.receive()
    assert [(it.record.value, it.record.replay) for it in scene.last] == [(b"c0", None)]
    replayed = scene.receive(acks=live.values())
    assert [(it.record.value, it.record.replay) for it in scene.last] == [(b"a0", "fix"), (b"b0", "fix")]
    assert pickle.loads(pickle.dumps(scene.last[0].record)).replay == "fix"
    assert scene.settle(*replayed.values()) == []
    assert (scene.info.state, scene.info.handled) == ("done", 2)
    # Callers that go on do not keep the finished replay in the leader's memory.
    assert scene.receive(wait=1) == {}
    asked, look = set(), ReceivedGroup.look
    monkeypatch.setattr(ReceivedGroup, "look", lambda self, request: asked.add(self) or look(self, request))
    assert (scene.receive(wait=1), len(asked)) == ({}, 1)


def test_a_waiting_call_is_woken_by_a_new_replay_and_by_live_records(scene):
    scene.begin(["a0"])
    for _ in range(5):
        scene.spawn(lambda bus: bus.receive("g", wait=10), scene.admin)
    for cause, value in ((scene.replay, b"a0"), (lambda: scene.publish(["b0"]), b"b0")):
        call = scene.spawn(lambda bus: bus.receive("g", wait=30, takes_replays=True), scene.admin)
        scene.sim.run_for(1.2)
        cause()
        assert scene.until(call, 0.3)[0].record.value == value
        scene.sim.run_for(10)


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_retry_gets_its_replayed_records_although_live_records_have_come(scene, is_paused):
    scene.begin(["a0"])
    scene.replay()
    lost = scene.receive(request_id="r")
    scene.publish(["b0"])
    if is_paused:
        scene.do(lambda bus: bus.pause_replay("fix"))
    assert scene.receive(request_id="r") == lost
    assert scene.last[0].record.replay == "fix"


def test_a_retry_at_a_new_leader_frees_the_replayed_records_of_the_lost_response(scene):
    scene.begin(["a0", "b0", "c0"])
    scene.replay()
    assert [list(scene.receive(1, request_id=it)) for it in "pqr"] == [["a0"], ["b0"], ["c0"]]
    scene.crash()
    assert scene.receive(takes_replays=False) == {}  # From now on, live records are served at once.
    scene.publish(["d0"])
    assert sorted(scene.receive(request_id="r") | scene.receive(wait=1)) == ["c0", "d0"]


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_a_new_leader_keeps_the_lease_of_a_replayed_record(scene, ordering):
    scene.begin(["a0", "a1"], ordering)
    scene.replay()
    held = scene.receive(1)
    scene.crash()
    assert scene.receive(wait=15) == {}
    assert scene.settle(held["a0"]) == []
    assert scene.settle(scene.receive(wait=1)["a1"]) == []
    assert (scene.info.state, scene.info.handled) == ("done", 2)


@pytest.mark.parametrize("ordering", ["key", "none"])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_record_that_is_acked_after_its_lease_counts_once_as_handled(scene, ordering, crashes):
    scene.begin(["a0"], ordering, ack_timeout=5)
    scene.replay()
    held = scene.receive()
    if crashes:
        scene.crash()
    for _ in range(15):
        assert scene.receive(takes_replays=False, wait=1) == {}
    assert scene.settle(held["a0"]) == scene.settle(held["a0"]) == []
    assert (scene.info.state, scene.info.handled, scene.info.filtered) == ("done", 1, 0)


def test_a_paused_replay_delivers_nothing_and_takes_acks(scene):
    scene.begin(["a0", "a1"])
    scene.replay()
    held = scene.receive()
    scene.do(lambda bus: bus.pause_replay("fix"))
    assert (scene.receive(wait=2, acks=held.values()), scene.last.refused) == ({}, {})
    scene.do(lambda bus: bus.resume_replay("fix"))
    assert list(scene.receive(wait=1)) == ["a1"]


@pytest.mark.parametrize("crashes", [False, True])
def test_after_a_cancel_acks_are_refused_and_live_records_go_on(scene, crashes):
    scene.begin(["a0", "a1"])
    scene.replay()
    held = scene.receive(request_id="r")
    waiting = scene.spawn(lambda bus: bus.receive("g", wait=2, takes_replays=True), scene.admin)
    scene.sim.run_for(0.5)
    scene.do(lambda bus: bus.cancel_replay("fix"))
    assert scene.until(waiting) == []
    if crashes:
        scene.crash()
    scene.publish(["b0"])
    assert list(scene.receive(acks=held.values(), request_id="r")) == ["b0"]
    assert [error.reason for error in scene.last.refused.values()] == ["UNKNOWN_REPLAY"]
    scene.replay()
    assert list(scene.receive(wait=1)) == ["a0"]


def test_hidden_groups_cannot_be_named(scene):
    scene.begin(["a0"])
    scene.replay()
    token = decode(scene.receive()["a0"])
    with pytest.raises(InvalidArgumentError, match="group name"):
        scene.do(lambda bus: bus.receive(token.group, takes_replays=True))
    stem, _, number = token.group.rpartition("/")
    for group in (f"{stem}/0{number}", f"{stem}/{'9' * 20}", "_dead/t"):
        assert scene.settle(msgspec.structs.replace(token, group=group).encode()) == ["INVALID_ARGUMENT"]


@pytest.mark.parametrize("scene", [LATEST - 1], indirect=True)
def test_live_records_go_on_if_the_log_refuses_a_replays_lease(scene, caplog, monkeypatch):
    monkeypatch.setattr(reshape, "RECEIVED_REPLAYS", RECEIVED_REPLAYS._replace(level=LATEST))
    scene.begin(["a0"])
    scene.replay()
    assert scene.receive(wait=1) == {}
    assert "this call gets no records of the group's named replay" in caplog.text
    scene.publish(["b0"])
    assert list(scene.receive()) == ["b0"]


def test_callers_together_keep_the_rate_of_the_replay(scene):
    scene.begin(numbered("old", 100))
    scene.replay(rate=10)
    assert 40 <= len(scene.work(5, callers=3)) <= 62


@pytest.mark.parametrize(
    ("limit", "records", "busy", "callers"),
    [
        ({"rate_limit": 20}, 1, 0, 1),
        ({"rate_limit": 20}, 10, 0, 3),
        ({"rate_limit": 20}, 10, 0.15, 1),
        ({"fair_by": "customer", "tenant_rate": 20}, 10, 0.15, 1),
        ({"fair_by": "customer", "tenant_concurrency": 2}, 10, 0.1, 1),
        ({"fair_by": "customer", "tenant_concurrency": 2}, 1, 0.1, 3),
    ],
    ids=str,
)
def test_the_replay_gets_a_tenth_of_the_groups_limit(scene, limit, records, busy, callers):
    scene.begin(numbered("old", 30), **limit)
    scene.replay()
    scene.publish(numbered("new", 150))
    got = scene.work(5, records, busy, callers)
    assert 50 <= len(got) <= 112
    assert 0.06 <= sum(record.replay == "fix" for record in got) / len(got) <= 0.14


def test_a_slow_caller_gets_the_replay_while_live_records_trickle_in(scene):
    scene.begin(numbered("old", 3))
    scene.replay()
    got = []
    for number in range(8):
        scene.publish([f"new{number}.", f"next{number}."])
        held = scene.receive(50, wait=10)
        got += held
        scene.settle(*held.values())
        scene.sim.run_for(4)  # The leader drops idle receivers during this pause.
    assert sum(value.startswith("old") for value in got) == 3
    assert sum(value.startswith("ne") for value in got) == 16


def test_a_replay_does_not_overtake_a_live_record_that_waits_for_a_carried_ack(scene):
    scene.begin(numbered("old", 50))
    scene.publish([f"a{number}" for number in range(9)])
    scene.replay()
    held = {}
    for number in range(9):
        held = scene.receive(1, acks=held.values())
        assert list(held) == [f"a{number}"]


def test_a_lone_caller_of_a_replay_costs_one_entry_for_each_call(scene):
    scene.begin(numbered("old", 30))
    scene.replay()

    async def consume(bus):
        held, indexes = [], []
        for _ in range(25):
            held = await bus.receive("g", wait=1, acks=[each.token for each in held], takes_replays=True)
            indexes.append(scene.sim.leader().engine.status().last_log_index)
        return indexes[-1] - indexes[-21]

    assert scene.do(consume) == 20


def test_a_replay_waits_while_live_records_fill_every_response(scene):
    scene.begin(numbered("old", 10))
    scene.replay()
    scene.publish(numbered("new", 100))
    assert [record.replay for record in scene.work(2)] == [None] * 100 + ["fix"] * 10
