"""Below feature level 12, a broker stores nothing about replies that one of release 1.4 would refuse."""

import pytest

import holdfast
from holdfast.cluster.commands import encode_op
from holdfast.common.feature_levels import REPLIES
from holdfast.errors import FailedPreconditionError
from holdfast.testing.broker import LocalBroker
from holdfast.testing.clock import VirtualClock
from holdfast.testing.scratch import local_client
from holdfast.testing.services import LocalNode
from holdfast.v1 import access_pb2, log_pb2

GRANT = access_pb2.Grant(identity="shop", action=access_pb2.ACTION_CONSUME, pattern="replies:t")


@pytest.mark.parametrize(
    "op",
    [
        log_pb2.Op(create_topic={"name": "replies:t", "limits": {"reply_group": "g"}}),
        log_pb2.Op(change_access={"allow": [GRANT]}),
    ],
)
@pytest.mark.parametrize("level", [REPLIES.level - 1, REPLIES.level])
def test_the_state_machine_accepts_names_of_replies_only_from_their_level_on(op, level):
    result = LocalBroker(VirtualClock(), level).apply(encode_op(op))
    assert result.error.reason == ("" if level == REPLIES.level else "INVALID_ARGUMENT")


async def test_a_worker_and_a_grant_are_refused_with_the_way_to_the_level():
    clock = VirtualClock()
    node = LocalNode(LocalBroker(clock, REPLIES.level - 1), clock)
    try:
        async with local_client(node, clock, archive=False) as bus:

            @bus.subscriber("t", group="g", reply=True)
            async def answer(record: holdfast.Record) -> None: ...

            for call in (bus.run(signals=False), bus.allow("shop", "consume", "replies:t")):
                with pytest.raises(FailedPreconditionError, match="request and reply need feature level 12"):
                    await call
    finally:
        await node.close()
