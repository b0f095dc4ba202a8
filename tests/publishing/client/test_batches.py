"""Halving a batch keeps its records and its sequences."""

import pytest

from holdfast.client.publishing.batches import PartitionQueue, PublishBatch, TopicQueue
from holdfast.records import Compression, decode_batch


@pytest.mark.parametrize(("sequence", "expected"), [(0, [0, 2]), (7, [7, 9]), (-1, [-1, -1])])
def test_halves_continue_a_sequence_and_invent_none_for_a_renumbered_batch(sequence, expected):
    batch = PublishBatch(PartitionQueue(TopicQueue("t"), 0), 0.0, 30.0)
    batch.values, batch.keys, batch.times = [b"a", b"b", b"c", b"d", b"e"], [b""] * 5, [1] * 5
    batch.encode(Compression.NONE)
    batch.base_sequence, batch.epoch, batch.uncertain = sequence, 3, True
    halves = batch.halves(Compression.NONE)
    assert [half.base_sequence for half in halves] == expected
    assert [b"".join(decode_batch(b"".join(half.data)).values) for half in halves] == [b"ab", b"cde"]
    assert {(half.epoch, half.uncertain, half.deadline) for half in halves} == {(3, True, 30.0)}
