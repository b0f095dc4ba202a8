"""A broker's memory for parsed definitions is bounded, and does not follow the counters in a group's row."""

import gc
import sys

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.group_positions import reading_rules
from holdfast.storage import groups
from holdfast.v1 import log_pb2
from tests.support.group_kit import definition, drop, put
from tests.support.replica_kit import Replica

#: The reference states this limit.
CACHED_DEFINITIONS = 4_096


def count_a_redelivery(replica):
    op = log_pb2.SettleOp(group="g", redeliveries=[{"cause": "failure", "count": 1}])
    replica.do(encode_op(log_pb2.Op(settle=op)))


def create_again(replica):
    replica.do(drop("g"))
    replica.do(put("g", definition(start={"earliest": True})))


@pytest.mark.parametrize("change", [count_a_redelivery, create_again])
def test_the_versions_of_a_row_share_one_definition(change):
    replica = Replica()
    replica.topic("t")
    replica.do(put("g", definition(start={"earliest": True})))
    before = groups.read(replica.w, "g").definition
    change(replica)
    after = groups.read(replica.w, "g").definition
    assert after != before
    assert reading_rules(after)[0] is reading_rules(before)[0] is not None


def test_new_definitions_take_no_more_memory_once_the_cache_is_full():
    def blocks_after_new_definitions(prefix):
        for number in range(CACHED_DEFINITIONS):
            row = log_pb2.GroupRow(definition=definition(topic := f"{prefix}-{number}"))
            assert reading_rules(row.SerializeToString())[0].topics == (topic,)
        gc.collect()
        return sys.getallocatedblocks()

    full = blocks_after_new_definitions("first")
    # Without a limit, each definition would keep several blocks.
    assert blocks_after_new_definitions("second") - full < CACHED_DEFINITIONS
