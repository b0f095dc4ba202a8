"""The estimate of slack says what a vacuum frees, and `doctor` advises one only if that is much."""

import asyncio
import os
import threading
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.operations.data_files import of_slack
from holdfast.rpc.services.monitoring import slack_watch
from holdfast.storage import journal, partitions, topics
from holdfast.storage.identity import open_store
from tests.support.replica_kit import Replica
from tests.support.single_records import publish_singly
from tests.support.waiting import eventually

MIB, GIB = 1 << 20, 1 << 30


@pytest.fixture
def store(tmp_path):
    store = open_store(tmp_path, "c", "n1", GIB)
    replica = Replica(store=store)
    for name in ("clicks", "orders"):
        replica.topic(name, partitions=3)
    yield store
    store.close()


def fill(store, records, sizes, kept):
    """Publish orders and clicks in a random mix, and remove the clicks as retention does."""
    rng = Random(1)
    names = rng.choices(["orders", "clicks"], [kept, 1 - kept], k=records)
    publish_singly(store, [(name, rng.choice(sizes)) for name in names])
    w = store.writer()
    clicks = next(it for it in topics.scan(w) if it.name == "clicks")
    for topic_id, partition, state in list(partitions.scan_states(w, clicks.id)):
        partitions.trim(w, topic_id, partition, state.next_offset, records)
    store.commit()


def advice(slack, used, quota=GIB):
    info = SimpleNamespace(data_bytes=used, quota_bytes=quota)
    health = SimpleNamespace(brokers=[SimpleNamespace(node_id="n1", info=info)])
    readings = [("n1", "slack", "", slack), ("n1", "disk_free", "", GIB), ("silent", "slack", "", GIB)]
    urgent, minor = of_slack(health, SimpleNamespace(readings=readings))
    return ["warning"] * len(urgent) + ["note"] * len(minor)


@pytest.mark.parametrize(
    ("sizes", "kept", "is_much"),
    [
        ([1], 1, False),
        ([200], 1, False),
        ([1_300], 1, False),  # Two of these fill two thirds of a page, and no vacuum changes that.
        ([10, 1_900], 1, False),
        ([2_100], 1 / 3, False),  # Each of these has a page of its own, which expiry frees.
        ([400], 0.9, False),
        ([400], 1 / 3, True),
        ([10, 400, 1_500], 1 / 3, True),
    ],
    ids=str,
)
def test_the_estimate_says_what_a_vacuum_frees(store, sizes, kept, is_much):
    fill(store, 4_000, sizes, kept)
    used, slack = store.usage().used, store.estimate_slack()
    # The store is scaled up, so that only the share decides.
    assert bool(advice(100 * slack, 100 * used)) == is_much
    vacuum(store)
    packed = store.usage().used
    assert slack / used == pytest.approx(1 - packed / used, abs=0.1)
    assert store.estimate_slack() == 0


def test_a_large_file_costs_a_bounded_sample(store, monkeypatch):
    w, first = store.writer(), journal.read_meta(store.writer()).last_index + 1
    for index in range(first, first + 24_000):
        journal.append(w, index, 1, 0, bytes(970))
    # Only the older half of the log has gaps, and each of its pages is half empty.
    for index in range(first, first + 12_000, 2):
        w.delete(journal.Table.JOURNAL, journal.row_key(index))
    store.commit()
    monkeypatch.setattr(os, "pread", read := Mock(wraps=os.pread))
    assert store.estimate_slack() / store.usage().used == pytest.approx(0.25, abs=0.05)
    assert read.call_count < 600


def test_pages_that_make_no_sense_give_no_advice(store, monkeypatch):
    fill(store, 500, [400], 1 / 3)
    assert store.estimate_slack()
    monkeypatch.setattr(os, "pread", lambda _, size, at: Random(at).randbytes(size))
    assert store.estimate_slack() == 0


@pytest.mark.parametrize(
    ("slack", "used", "quota", "expected"),
    [
        (3 * MIB, 4 * MIB, 32 * MIB, []),
        (3 * GIB, 10 * GIB, 11 * GIB, []),
        (6 * MIB, 10 * MIB, 64 * GIB, ["note"]),
        (6 * MIB, 10 * MIB, 64 * MIB, ["warning"]),
        (GIB, 2 * GIB, 1024 * GIB, ["warning"]),
    ],
)
def test_only_space_that_matters_is_a_warning(slack, used, quota, expected):
    assert advice(slack, used, quota) == expected


async def test_callers_share_an_estimate_and_do_not_wait_for_a_slow_disk(monkeypatch):
    now, answers, disk = Mock(return_value=0), iter([1, 2]), threading.Semaphore(1)
    watch = slack_watch.SlackWatch(lambda: disk.acquire(timeout=30) and next(answers), now)
    await eventually(watch.read, lambda it: it == 1)
    assert await watch.read() == 1
    monkeypatch.setattr(slack_watch, "_PATIENCE_S", 0)
    for now.return_value in (60, 120):
        assert await asyncio.gather(watch.read(), watch.read()) == [1, 1]
    now.return_value = 61
    disk.release()
    await eventually(watch.read, lambda it: it == 2)
