"""A topic's row has room for settings of later releases."""

import pytest

from holdfast.cluster.state.results import topic_message
from holdfast.storage import topics
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1.topics_pb2 import TopicLimits

#: Field 99 with the value 7, which this release does not know.
LATER = b"\x98\x06\x07"
BACKLOG = TopicLimits(backlog=[{"group": "g", "max_records": 5}]).SerializeToString()


@pytest.mark.parametrize("others", [{}, {"priority": 3, "archive_after_ms": 9, "backlog": BACKLOG}])
def test_further_limits_are_stored_beside_the_others(others):
    row = topics.TopicRow(1, "t", 2, 3, 4, 5, 6, more_limits=LATER, **others)
    writer = MemoryStore().writer()
    topics.write(writer, row)
    assert topics.read(writer, 1) == row
    assert topic_message(row).limits.SerializeToString().endswith(LATER)
