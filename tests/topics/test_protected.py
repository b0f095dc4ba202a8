"""A protected topic keeps its records until a separate change removes the setting."""

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.errors import ConfigurationError, FailedPreconditionError
from holdfast.operations.repartition.start import start
from holdfast.v1 import log_pb2
from tests.apply.kit import apply, empty_cluster, exported, passes, plan_of
from tests.support.replica_kit import Replica, create, delete, update

LIMITS = {"retention_ms": 9_000, "retention_bytes": 9_000, "compact_after_ms": 9_000}


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("before", [{}, LIMITS])
def test_a_lower_limit_needs_a_separate_removal_of_the_setting(limit, before):
    replica = Replica()
    replica.do(create("t", 1, protected=True, **before))
    lower = before | {limit: 8_999}
    for more in ({}, {"protected": True}, {"protected": False}):
        refusal = replica.refused(update("t", **lower, **more))
        assert refusal == ("FAILED_PRECONDITION", {"topic": "t", "field": f"limits.{limit}"})
    replica.do(update("t", **before, protected=False))
    assert getattr(replica.do(update("t", **lower)).topic.limits, limit) == 8_999


def test_other_changes_are_allowed_and_keep_the_setting():
    replica = Replica()
    replica.do(create("t", 1))
    replica.do(update("t", protected=True, **LIMITS))
    # A released client sends such updates: they lack the field, and reset the limits that they omit.
    partial = log_pb2.UpdateTopicOp(name="t", unchanged=["retention_ms", "retention_bytes", "priority"])
    longer = dict.fromkeys(LIMITS, 9001)
    for op in (encode_op(log_pb2.Op(update_topic=partial)), update("t", **longer), update("t")):
        assert replica.do(op).topic.limits.protected
        assert replica.refused(delete("t")) == ("FAILED_PRECONDITION", {"topic": "t"})
    replica.do(update("t", protected=False))
    replica.do(delete("t"))


def test_below_its_level_the_setting_is_unknown_to_the_rules():
    replica = Replica()
    replica.follow(8)
    assert not replica.do(create("t", 1, protected=True)).topic.limits.protected
    replica.do(delete("t"))


async def test_the_deprecated_update_keeps_the_setting_and_an_erase_works(client, test):
    await client.create_topic("t", protected=True)
    await client.publish("t", b"1", key=b"ada")
    assert (await client.update_topic("t", max_record_bytes=5_000)).protected is True
    with pytest.raises(FailedPreconditionError, match="holdfast topic update t --no-protected"):
        await client.delete_topic("t")
    assert (await client.erase(["t"], [b"ada"])).records == 1


async def test_a_repartitioning_passes_the_setting_on(client, test):
    await client.create_topic("old", protected=True)
    await start(client, "old", "new", partitions=2)
    assert (await client.topic("new")).protected
    with pytest.raises(FailedPreconditionError, match=r"--no-protected`.*topic delete new"):
        await start(client, "old", "other")


async def test_only_a_file_that_names_the_setting_removes_it():
    async with empty_cluster() as bus:
        await apply(bus, "topics.t.protected = true")
        assert "protected = true" in (await exported(bus))[0]
        assert not await apply(bus, "[topics.t]", strict=True)
        assert not await passes(bus, "[topics.t]", strict=True)
        (left,) = (await plan_of(bus, "[topics.t]", strict=True)).differences
        assert "protected = false" in left.text
        for text in ('topics.t.retention = "1h"', 'topics.t = {retention = "1h", protected = false}'):
            with pytest.raises(ConfigurationError, match="is protected"):
                await plan_of(bus, text, strict=True)
        assert (await bus.topic("t")).protected
        await apply(bus, "topics.t.protected = false")
        await apply(bus, 'topics.t = {retention = "1h", protected = false}')
        assert (await bus.topic("t")).retention_ms == 3_600_000
