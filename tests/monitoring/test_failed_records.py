"""Reports read only the retry rows that have changed, and still see exactly the rows of their snapshot."""

import random
from contextlib import ExitStack

import pytest

from holdfast.cluster.delivery.log.failed_records import FlowRetries
from holdfast.common.held_marks import HELD_MARK
from holdfast.storage import flow_keys, partitions, retries, retry_cache
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.retries import NEVER_US, RetryRow, State

SECOND = 1_000_000
FLOW = flow_keys.flow_key("g", 1, 0)
STATE = partitions.PartitionState(0, 10_000, 0, bytes(16), 0, 0)
ROWS = FlowRetries(FLOW, (1, 0), STATE, 0, has_limit=False)


@pytest.fixture(params=["memory", "lmdb"])
def store(request, tmp_path):
    store = MemoryStore() if request.param == "memory" else LmdbStore(tmp_path, quota_bytes=1 << 30)
    yield store
    store.close()


def any_row(rng):
    state, first_us = rng.choice(list(State)), rng.randrange(1, 100) * SECOND
    is_for_good = state == State.PARKED_FOR_GOOD
    return RetryRow(
        rng.choice([0, 1, 3, 10]),
        rng.randrange(2),
        state,
        NEVER_US if is_for_good else first_us + rng.randrange(100) * SECOND,
        first_us,
        errors=((first_us, rng.choice(["KeyError", HELD_MARK])),),
        is_postponed=not is_for_good and rng.random() < 0.5,
    )


def summed_up(failed):
    """Return what the columns say, after checking their sums against their single records."""
    found = [failed.parked, failed.postponed, failed.for_good, failed.suspects, failed.earliest_us]
    for now_us in (50 * SECOND, 120 * SECOND, 4_000 * SECOND):
        records = {offset: failed.get(offset, now_us) for offset in failed.offsets}
        stuck = sorted((it.first_failed_us, offset) for offset, it in records.items() if it.is_stuck)
        assert (failed.count_stuck(now_us), failed.by_age(now_us)) == (len(stuck), stuck)
        late = [at for at, it in records.items() if at in failed.postponed_offsets and not it.is_waiting]
        assert list(failed.late(now_us)) == late
        found.append(records)
    return found


def check(reader, rows):
    cached, _ = rows.read(reader)
    mark, reader.retry_mark = reader.retry_mark, None
    assert summed_up(cached) == summed_up(rows.read(reader)[0])
    assert list(cached.offsets) == [offset for offset, _ in retries.scan(reader, FLOW, rows.first)]
    reader.retry_mark = mark


@pytest.mark.parametrize("seed", range(3))
def test_each_snapshot_gets_what_its_own_rows_yield(store, seed, monkeypatch):
    monkeypatch.setattr(retry_cache, "_PERIOD_CHANGES", 5)
    rng, rows, offsets = random.Random(seed), ROWS, range(4_080, 4_110)
    with ExitStack() as stack:
        snapshots = []
        for _ in range(80):
            for _ in range(rng.randrange(4)):
                retries.write(store.writer(), FLOW, rng.choice(offsets), any_row(rng))
                retries.delete(store.writer(), FLOW, rng.choice(offsets))
            rng.choice([store.show, store.show, store.persist, store.commit, store.abort, lambda: None])()
            if rng.random() < 0.1:
                rows = rows._replace(first=rng.choice(offsets[:10]), has_limit=rng.random() < 0.2)
            snapshots.append(stack.enter_context(store.read()))
            check(snapshots[-1], rows)
            check(rng.choice(snapshots[-12:]), rows)


def test_a_report_reads_only_the_rows_that_have_changed(store):
    def read():
        store.show()
        with store.read() as reader:
            failed, looked = ROWS.read(reader)
        return len(failed), failed.parked, looked

    for offset in range(500):
        retries.write(store.writer(), FLOW, offset, RetryRow(1, 0, State.WAITING, 5, 1))
    assert [read(), read()] == [(500, 0, 500), (500, 0, 0)]
    retries.write(store.writer(), FLOW, 7, RetryRow(2, 0, State.PARKED, 5, 1))
    retries.delete(store.writer(), FLOW, 8)
    retries.write(store.writer(), flow_keys.flow_key("g", 1, 1), 9, RetryRow(1, 0, State.WAITING, 5, 1))
    assert [read(), read()] == [(499, 1, 2), (499, 1, 0)]


def test_a_reader_waits_only_for_a_reader_of_the_same_flow():
    cache = retry_cache.RetryCache()
    with cache.mark.turn(FLOW):
        assert cache.mark.turn(FLOW).locked()
        assert not any(cache.mark.turn(flow_keys.flow_key("h", 1, n)).locked() for n in range(5_000))
    assert not cache._turns, "no lock outlives its readers"


def test_an_installed_snapshot_replaces_what_was_cached():
    store = MemoryStore()
    retries.write(store.writer(), FLOW, 1, RetryRow(1, 0, State.WAITING, 5, 1))
    store.commit()
    with store.read() as reader:
        ROWS.read(reader)
    staged = store.stage()
    retries.write(staged.writer(), FLOW, 2, RetryRow(1, 0, State.WAITING, 5, 1))
    staged.install()
    with store.read() as reader:
        assert list(ROWS.read(reader)[0].offsets) == [2]
