"""After a promotion, a saved position or cut is accepted only if it still means the same records."""

from dataclasses import replace

import pytest

from holdfast import Cut, GroupDefinition
from holdfast.cluster.delivery.log.cuts import check_cut
from holdfast.errors import InvalidArgumentError
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1 import bus_pb2

from .sites import Sites


@pytest.fixture
def sites():
    """Give group ``g``, which reads topic ``t`` and the empty topic ``u``."""
    made = Sites(1)
    made.run(made.bus.create_topic("u", partitions=1))
    made.run(made.bus.create_group("g", GroupDefinition(patterns=["?"], ordering="none")))
    yield made
    made.front.close()


def position_at_the_end(sites):
    sites.run(sites.bus.seek_group("g", None, "latest"))
    return sites.run(sites.bus.group_position("g"))


def promoted(sites):
    sites.lose_east()
    return sites.client("n2")


def expire(sites, bus):
    sites.run(bus.change_topic("t", retention_ms=1))
    sites.cluster.run_for(5)
    assert sites.values("n2") == []
    sites.run(bus.change_topic("t", retention_ms=3_600_000))


def received_from(sites, bus, position):
    sites.run(bus.seek_group("g", None, position))
    return [each.record.value for each in sites.run(bus.receive("g", 10, wait=1))]


@pytest.mark.parametrize("then", ["nothing", "retention"])
def test_a_position_behind_a_lost_record_is_refused_because_it_would_skip_a_new_one(sites, then):
    sites.cut_off(["n2"])
    sites.publish(b"lost")
    position = position_at_the_end(sites)
    bus = promoted(sites)
    sites.publish(b"b", bus=bus)
    if then == "retention":
        expire(sites, bus)
    with pytest.raises(InvalidArgumentError, match="ahead of a promoted standby"):
        received_from(sites, bus, position)


def test_a_position_at_the_fork_holds_although_retention_has_removed_all_records_before_it(sites):
    position = position_at_the_end(sites)
    sites.publish(b"last")
    position = replace(position, topics={**position.topics, "t": (position.topics["t"][0], (2,))})
    bus = promoted(sites)
    expire(sites, bus)
    sites.publish(b"b", bus=bus)
    assert received_from(sites, bus, position) == [b"b"]


def test_a_position_before_all_records_holds_whatever_retention_has_removed(sites):
    position = sites.run(sites.bus.group_position("g"))
    bus = promoted(sites)
    sites.publish(b"b", bus=bus)
    expire(sites, bus)
    sites.publish(b"c", bus=bus)
    assert received_from(sites, bus, position) == [b"c"]


def test_a_position_of_an_unrelated_history_is_refused(sites):
    position = replace(position_at_the_end(sites), history="ab" * 16)
    with pytest.raises(InvalidArgumentError, match="from another cluster"):
        received_from(sites, promoted(sites), position)


def test_a_broker_that_has_no_history_yet_refuses_every_cut_as_one_that_may_still_come():
    with MemoryStore().read() as reader, pytest.raises(InvalidArgumentError) as caught:
        check_cut(reader, bus_pb2.Cut(history=b"new", index=0))
    assert "applied_index" in caught.value.metadata


def test_a_cut_holds_up_to_the_last_entry_that_both_sites_have(sites):
    sites.publish(b"last")
    cut = sites.run(sites.bus.cut())
    sites.cut_off(["n2"])
    sites.publish(b"lost")
    sites.publish(b"b", bus=promoted(sites))
    assert (sites.values("n2", end=cut), sites.values("n2", start=cut)) == ([b"a", b"last"], [b"b"])
    with pytest.raises(InvalidArgumentError, match="n2 was promoted"):
        sites.values("n2", start=Cut(cut.history, cut.index + 1))
