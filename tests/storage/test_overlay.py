"""A lookup through the overlay finds what a dict finds, and does not visit changes that cannot matter."""

from __future__ import annotations

import random
from contextlib import ExitStack, closing

import pytest

from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table
from tests.support.work import LineCount

T = Table.INDEX


@pytest.fixture
def store(tmp_path):
    with closing(LmdbStore(tmp_path / "store", quota_bytes=64 << 20, map_size=64 << 20)) as opened:
        yield opened


def key_of(number):
    return number.to_bytes(2)


@pytest.mark.parametrize("seed", range(20))
def test_each_version_finds_the_floor_of_every_key(store, seed):
    rng, rows, held = random.Random(seed), {}, []
    with ExitStack() as reads:
        for version in range(12):
            first, share = rng.randrange(1, 30), rng.random()
            for key in map(key_of, range(first, first + rng.randrange(15))):
                if rng.random() < share:
                    store.writer().put(T, key, rows.setdefault(key, b"%d" % version))
                else:
                    store.writer().delete(T, key)
                    rows.pop(key, None)
            (store.commit if version in (3, 7) else store.show)()
            held.append((reads.enter_context(store.read()), dict(rows)))
        for reader, seen in held:
            for key in map(key_of, range(46)):
                below = [row for row in seen.items() if row[0] <= key]
                assert reader.floor(T, key) == max(below, default=None)


@pytest.mark.parametrize(("wanted", "found"), [(1_002, 1_002), (1_003, 1_002)])
def test_a_lookup_does_not_visit_the_deletions_below_its_row(store, wanted, found):
    for number in [*range(1_001), 1_002]:
        store.writer().put(T, key_of(number), b"row")
    store.commit()
    for number in range(1_000):
        store.writer().delete(T, key_of(number))
    store.show()
    with store.read() as reader, LineCount() as count:
        assert reader.floor(T, key_of(wanted)) == (key_of(found), b"row")
    assert count.lines < 100
