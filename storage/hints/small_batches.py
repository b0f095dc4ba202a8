"""Asks about many small batches of the log, or loads them, without locating each one.

A small entry lies within a leaf of the log, among the entries of all other topics. To locate it costs several
times as much as to read it from memory.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice

from holdfast.storage.hints.locator import Locator
from holdfast.storage.hints.ranges import LOAD_BYTES
from holdfast.storage.port import Place, Table

#: A batch that ends behind this many bytes of its entry is always located.
SMALL_ENTRY = 8 << 10
#: A question lets one batch answer for this many. After a "no", it asks about eight times as many of them.
_STRIDE = 64
#: A load takes this many batches in each round, and waits for one round before it begins the next.
_ROUND = 16
#: A load begins no round after this many bytes or batches. It is long, because few of the bytes are wanted.
_MOST_BYTES, _MOST_BATCHES = 4 * LOAD_BYTES, 1_024


def count_likely_cached(locator: Locator, places: list[Place], stride: int = _STRIDE) -> int:
    """Count the first batches that are cached, but let a small batch answer for those before it."""
    if stride == 1:
        return locator.count_cached(Table.JOURNAL, places)
    for at in range(0, len(places), stride):
        part = places[at : at + stride]
        is_likely = _are_small(part) and locator.is_in_leaf(part[-1][0])
        if not is_likely and (cached := count_likely_cached(locator, part, stride // 8)) < len(part):
            return at + cached
    return len(places)


def load(locator: Locator, places: Iterator[Place]) -> int:
    """Read the first places of the log, but at least one, and return their number.

    While small batches lie close together, read all leaves from the first to the last. The leaves between the
    batches then serve the topic's other partitions. Leave all other places to ``Locator.load``.
    """
    done, cost, last, batches = 0, 0, b"", list[Place]()
    while cost < _MOST_BYTES and done < _MOST_BATCHES:
        batches = list(islice(places, _ROUND))
        # A reader waits for the very first batch, so no other batch may answer for that one.
        if (
            len(batches) < _ROUND
            or not _are_small(batches)
            or not (done or locator.is_in_leaf(batches[0][0]))
        ):
            break
        low, high = min(batches)[0], max(batches)[0]
        more = locator.load_between(min(last, low) if done else _shortly_before(low, high), high, _ROUND)
        if not more or not locator.is_in_leaf(high):
            break
        done, cost, last = done + _ROUND, cost + more, high
    return done or locator.load(Table.JOURNAL, chain(batches, places))


def _are_small(places: list[Place]) -> bool:
    return all(0 < length <= SMALL_ENTRY - start for _, start, length in places)


def _shortly_before(low: bytes, high: bytes) -> bytes:
    """Return the key at which a load begins, if its first round lies between these two keys.

    The former load has probably ended a little earlier. A hole between the two loads could hold a batch of
    another partition, and a question would overlook that batch.
    """
    first, last = int.from_bytes(low), int.from_bytes(high)
    return max(first - (last - first) // 4, 0).to_bytes(len(low))
