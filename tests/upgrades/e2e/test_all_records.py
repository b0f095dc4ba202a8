"""The commands for all failed records work between this release and the last one, in both directions."""

import json

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from tests.support.shell import command_line

#: This is more than one request takes.
RECORDS = 300


def fail_all(bus, kind):
    left = RECORDS
    while left:
        found = bus.receive("g", left, wait=30)
        assert bus.settle(nacks=[holdfast.Nack(each.token, "down", kind) for each in found]) == {}
        left -= len(found)


@pytest.mark.not_with_secure("starts released brokers")
@pytest.mark.release(but=["broker"])
@pytest.mark.parametrize("old", ["broker", "command"])
def test_each_command_takes_all_records_and_counts_them(tmp_path, released_tree, old):
    tree, cluster = released_tree, LocalCluster(tmp_path, size=1)
    cluster.brokers["n1"].release = tree if old == "broker" else None
    with cluster, holdfast.connect_sync(cluster.endpoints, timeout=40) as bus:
        run = command_line(cluster.endpoints[0], tmp_path, tree if old == "command" else None)
        for topic in ("t", "dead"):
            bus.create_topic(topic, partitions=1)
        bus.create_group("g", holdfast.GroupDefinition(topics="t", ordering="none", dead_letter="dead"))
        bus.publish_many("t", [b""] * RECORDS)
        for kind, command, field in (
            ("park", "group restore g --all", "restored"),
            ("park", "group retry g --all", "retried"),
            ("reject", "dead-letter redrive dead --yes", "redriven"),
            ("reject", "dead-letter discard dead --yes", "discarded"),
        ):
            fail_all(bus, kind)
            assert json.loads(run(*command.split(), "--json").stdout)[field] == RECORDS
