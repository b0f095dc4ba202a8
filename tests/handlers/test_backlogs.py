"""In a backlog, quick handlers hold a stock and collect their acks. Nobody else waits longer for that."""

from collections import Counter
from itertools import pairwise

import pytest
from sqlalchemy import MetaData, create_engine
from sqlalchemy.orm import Session, sessionmaker

from holdfast import GroupDefinition, Record, Retry, subscriber
from holdfast.client.handlers.execution.threads import Threads
from holdfast.integrations.sqlalchemy import Database

from .backlog_kit import CALL, Call, Scene, Worker

ORDERINGS = ("key", "none", "partition")
#: A worker handles so many records in 100 ms. One more is running, and one more ack may be on its way.
COLLECTED = int(0.1 / CALL) + 2


@pytest.mark.parametrize(
    ("ordering", "concurrency", "keys"),
    [
        *((ordering, 1, None) for ordering in ORDERINGS),
        *((ordering, 4, None) for ordering in ("key", "none")),
        ("key", 1, 4),
        ("key", 1, 10),
        ("key", 4, 32),
    ],
)
def test_a_backlog_takes_few_messages_and_keeps_all_slots_busy(ordering, concurrency, keys, monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(4, ordering=ordering, concurrency=concurrency)
        records = len(scene.publish(1_600 * concurrency, keys))
        scene.finish()
        assert scene.messages.total() <= 0.35 * records
        assert scene.calls[-1].ended - scene.calls[0].began <= 1.25 * 400 * CALL
        assert not scene.repeats
        if ordering != "none":
            scene.check_order()


@pytest.mark.parametrize("has_inbox", [False, True])
def test_a_plain_function_takes_few_messages_also_with_once(has_inbox, monkeypatch, tmp_path):
    engine, metadata = create_engine(f"sqlite:///{tmp_path}/db"), MetaData()
    database = Database(sessionmaker(engine), metadata)
    metadata.create_all(engine)

    def plain(record: Record):
        began = scene.now
        scene.stage.sim.world.now += CALL
        scene.calls.append(Call(0, int(record.value), record.key, record.attempt, began, scene.now))

    def with_session(record: Record, db: Session):
        plain(record)

    options = {"ordering": "key", "concurrency": 1, "retry": Retry(3), "dead_letter": "dead"}
    if has_inbox:
        options["once"] = database
    handler = subscriber("t", group="g", start="earliest", **options)(with_session if has_inbox else plain)
    with Scene(monkeypatch) as scene:
        worker = Worker(scene.stage.program("worker"))
        # Real threads have no place in virtual time.
        monkeypatch.setattr(Threads, "submit", lambda _, call: worker.process.loop.call_soon(call))
        scene.serve(worker, handler)
        scene.wait(2)
        scene.messages.clear()
        scene.publish(400, keys=100)
        scene.finish()
        assert scene.messages.total() <= 0.35 * 400
        assert not scene.repeats
        scene.check_order()
    engine.dispose()


def test_a_new_worker_gets_its_confirmations_with_its_records(monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(4)
        scene.publish(2_000)
        scene.wait(0.5)
        scene.messages.clear()
        scene.wait(1)
        assert scene.messages.total() <= 2 * scene.messages["settle"] + 4


def test_one_busy_key_takes_few_messages_and_leaves_free_slots_to_other_keys(monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(concurrency=4)
        scene.publish(600, keys=1)
        scene.wait(1)
        published_at, (other,) = scene.now, scene.publish(1)
        scene.finish()
        assert scene.messages.total() <= 0.35 * 600
        assert next(it for it in scene.calls if it.value == other).began - published_at < 0.15


@pytest.mark.parametrize("ordering", ORDERINGS)
@pytest.mark.parametrize("after", [1.0, 1.03, 1.06, 1.09])
def test_a_crash_repeats_at_most_100_ms_of_work_and_costs_no_attempt(ordering, after, monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(2, ordering=ordering, retry=Retry(1))
        scene.publish(800, keys=40)
        scene.wait(after)
        scene.workers[0].process.kill()
        scene.finish()
        scene.wait(3)
        assert scene.most_held > COLLECTED
        assert scene.repeats <= COLLECTED
        assert {it.attempt for it in scene.calls} == {1}
        if ordering != "none":
            scene.check_order()


@pytest.mark.parametrize("concurrency", [1, 8])
def test_calls_that_block_the_event_loop_do_not_keep_acks_from_leaving(concurrency, monkeypatch):
    with Scene(monkeypatch, partitions=1) as scene:
        scene.start(concurrency=concurrency)
        scene.blocks, scene.seconds = True, dict.fromkeys(range(400, 404), 0.3)
        scene.publish(500)
        scene.finish()
        assert scene.most_held > 2 * COLLECTED
        for first, end in pairwise(scene.ended_at_acks):
            assert sum(it.ended - it.began for it in scene.calls[first:end][:-1]) <= 0.1 + 2 * CALL


def test_the_ack_of_a_long_call_among_quick_ones_is_not_collected(monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(concurrency=4)
        scene.seconds = {value: 1 + value / 100_000 for value in (300, 2_000)}
        scene.publish(4_000)
        for value in scene.seconds:
            assert scene.stage.sim.run_until(lambda at=value: at in [it.value for it in scene.calls[-4:]], 9)
            before = scene.messages["settle"]
            scene.wait(0.004)
            assert scene.messages["settle"] > before


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_an_orderly_stop_repeats_nothing(ordering, monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(2, ordering=ordering)
        scene.publish(800, keys=40)
        scene.wait(1.05)
        worker = scene.workers[0]
        worker.process.loop.call_soon(worker.bus.stop)
        scene.finish()
        scene.wait(3)
        assert worker.task.done()
        assert not scene.repeats


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_change_of_leader_repeats_nothing(ordering, monkeypatch):
    with Scene(monkeypatch, nodes=3) as scene:
        scene.start(2, ordering=ordering)
        scene.publish(1_000, keys=40)
        scene.wait(1.05)
        leader = scene.stage.sim.leader()
        scene.stage.sim.crash(leader.node_id)
        scene.stage.front.crashed(leader)
        scene.finish()
        scene.wait(3)
        assert not scene.repeats
        if ordering != "none":
            scene.check_order()


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_killing_record_causes_no_further_crash_and_is_the_only_dead_letter(ordering, monkeypatch):
    with Scene(monkeypatch, partitions=1) as scene:
        scene.start(ordering=ordering, retry=Retry(1))
        scene.killers = {250}
        scene.publish(400)
        scene.finish(but=1)
        scene.wait(8)
        assert scene.crashes == 3
        assert sum(it.records for it in scene.run(scene.bus.lag("g"))) == 0
        assert {it.attempt for it in scene.calls} == {1}


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_pause_stops_a_stock_at_once(ordering, monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(2, ordering=ordering)
        scene.publish(800)
        scene.wait(1)
        scene.run(scene.bus.pause_group("g"))
        paused_at = scene.now
        scene.wait(1)
        assert scene.calls[-1].began < paused_at + 0.02
        scene.run(scene.bus.resume_group("g"))
        scene.finish()
        assert not scene.repeats


def test_a_worker_whose_call_hangs_gives_its_stock_back(monkeypatch):
    with Scene(monkeypatch, partitions=1) as scene:
        scene.start(2)
        scene.seconds = {400: 20.0}
        scene.publish(600)
        began = scene.now
        scene.finish(but=2)  # The worker may prefetch one record again.
        assert scene.now - began < 400 * CALL + 0.6


def calls_with_and_without_stocks(monkeypatch, play):
    for has_stocks in (True, False):
        with Scene(monkeypatch, has_stocks=has_stocks) as scene:
            play(scene)
            yield scene.calls, scene.messages, scene.most_held


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_long_jobs_are_prefetched_and_acknowledged_as_without_a_backlog(ordering, monkeypatch):
    def play(scene):
        scene.start(2, call=1.0, ordering=ordering, concurrency=4)
        scene.publish(200)
        scene.wait(6)

    now, before = calls_with_and_without_stocks(monkeypatch, play)
    assert now == before


def test_a_small_prefetch_turns_stocks_and_collecting_off(monkeypatch):
    def play(scene):
        scene.start(concurrency=8, prefetch=16)
        scene.seconds = {value: 0.01 + value % 7 / 100 for value in range(400)}
        scene.publish(400)
        scene.finish()

    now, before = calls_with_and_without_stocks(monkeypatch, play)
    assert now == before


def test_a_small_tenant_waits_no_longer_beside_a_backlog(monkeypatch):
    def play(scene):
        scene.start(2, fair_by="tenant")
        scene.publish(400, headers={"tenant": "large"})
        scene.wait(0.5)
        scene.publish(1, headers={"tenant": "small"})
        scene.finish()

    now, before = calls_with_and_without_stocks(monkeypatch, play)
    assert now == before


@pytest.mark.parametrize("limit", [{"max_lease": 30}, {"rate_limit": 1_000}, {"max_unacked": 4}])
def test_a_group_whose_limit_counts_held_records_gets_no_stock(limit, monkeypatch):
    with Scene(monkeypatch, partitions=1) as scene:
        scene.run(scene.bus.create_topic("dead", partitions=1))
        definition = GroupDefinition(
            topics=["t"], ordering="key", retry=Retry(3), dead_letter="dead", **limit
        )
        scene.run(scene.bus.create_group("g", definition))
        scene.start()
        scene.publish(200)
        scene.finish()
        assert scene.most_held <= 4


@pytest.mark.parametrize("max_unacked", [100, 500])
def test_stocks_leave_room_under_max_unacked(max_unacked, monkeypatch, caplog):
    with Scene(monkeypatch, partitions=1) as scene:
        scene.run(scene.bus.create_topic("dead", partitions=1))
        definition = GroupDefinition(
            topics=["t"], ordering="key", retry=Retry(3), dead_letter="dead", max_unacked=max_unacked
        )
        scene.run(scene.bus.create_group("g", definition))
        scene.start(4)
        scene.publish(800)
        scene.finish()
        assert scene.calls[-1].ended - scene.calls[0].began <= 1.05 * 200 * CALL
        assert "max_unacked" not in caplog.text


@pytest.mark.parametrize("keys", [None, 12])
def test_bursts_without_a_backlog_are_served_as_before(keys, monkeypatch):
    def play(scene):
        scene.start(4)
        for _ in range(8):
            scene.publish(24, keys)
            scene.wait(0.3)

    now, before = calls_with_and_without_stocks(monkeypatch, play)
    assert now == before


@pytest.mark.parametrize("ordering", ["key", "none"])
def test_a_backlog_ends_evenly_and_leaves_no_stock_for_the_next_burst(ordering, monkeypatch):
    with Scene(monkeypatch) as scene:
        scene.start(4, ordering=ordering)
        scene.publish(1_200)
        scene.finish()
        ends = {it.worker: it.ended for it in scene.calls}.values()
        assert max(ends) - min(ends) < 0.05
        scene.wait(0.2)
        scene.most_held = 0
        scene.publish(24)
        scene.finish()
        assert scene.most_held <= 4
        assert max(Counter(it.worker for it in scene.calls[-24:]).values()) <= 8
