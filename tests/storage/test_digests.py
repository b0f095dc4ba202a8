"""A partition's digest follows from the batches it keeps."""

from __future__ import annotations

import pytest
import xxhash

from holdfast.errors import StorageError
from holdfast.storage import journal, partitions, references
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.digests import EMPTY_DIGEST, digest_before
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Store, Table, Writer
from tests.support.digests import recompute_digest


def fill(w: Writer, levels: str) -> list[PartitionState]:
    """A batch of two records for each digit, its feature level; the state before each, and the last."""
    states = [partitions.create(w, 1, 0)]
    for number, level in enumerate(levels, start=2):  # the log begins at 2
        data = b"batch %d" % number
        journal.append(w, number, 1, 0, data)
        references.add(w, number, 1)
        after = partitions.append_batch(
            w,
            1,
            0,
            states[-1],
            log_index=number,
            position=journal.ROW_HEADER,
            length=len(data),
            count=2,
            append_time_us=-number,  # raised to the one before
            min_ts=0,
            max_ts=number,
            batch_hash=xxhash.xxh3_128_intdigest(data),
            appended_at=number if level == "2" else 0,
        )
        states.append(after)
    journal.set_commit(w, len(levels) + 1)
    journal.set_applied(w, len(levels) + 1)
    return states


@pytest.mark.parametrize(
    ("levels", "trimmed", "covered"),
    [
        ("2222", 0, 0),
        ("2222", 3, 6),
        ("2222", 4, 8),
        ("1111", 0, 0),
        ("1122", 0, 0),
        ("1122", 1, 4),  # nothing says what came before the second batch
        ("1111", 1, 8),
        ("", 0, 0),
    ],
)
def test_the_digest_is_recomputed_from_the_retained_batches(
    store: Store, levels: str, trimmed: int, covered: int
) -> None:
    w = store.writer()
    states = fill(w, levels)
    state = partitions.trim(w, 1, 0, trimmed * 2, 100)
    assert state.digest == states[-1].digest
    assert recompute_digest(w, 1, 0) == (state.digest, covered)
    known = covered == trimmed * 2
    assert digest_before(w, 1, 0, state) == (states[trimmed].digest if known else b"")


def test_the_first_batch_changes_the_empty_digest() -> None:
    assert partitions.next_digest(EMPTY_DIGEST, 1, 0, 1, 0) != EMPTY_DIGEST


def test_another_batch_gives_another_digest(store: Store) -> None:
    w = store.writer()
    fill(w, "222")
    partitions.trim(w, 1, 0, 2, 100)
    key = journal.row_key(3)
    row = w.get(Table.JOURNAL, key)
    assert row is not None
    w.put(Table.JOURNAL, key, row.replace(b"batch 3", b"batch 8"))
    with pytest.raises(DamagedRowError, match="not those that were applied"):
        recompute_digest(w, 1, 0)


@pytest.mark.parametrize("missing", [0, 1, 2])
def test_a_batch_that_is_missing_is_found(store: Store, missing: int) -> None:
    w = store.writer()
    fill(w, "222")
    keys = list(w.scan_keys(Table.INDEX))
    w.delete(Table.INDEX, keys[missing])
    with pytest.raises(DamagedRowError, match=f"offset {missing * 2}: not in the index"):
        recompute_digest(w, 1, 0)


def test_the_digest_of_a_missing_partition_raises(store: Store) -> None:
    with pytest.raises(StorageError, match="no partition 3 of topic 1"):
        recompute_digest(store.writer(), 1, 3)
