"""What the commands print when a repartitioning leaves something behind."""

import json

import pytest

from holdfast import GroupDefinition, connect_sync


@pytest.mark.release
def test_the_commands_warn_of_all_that_a_repartitioning_leaves_behind(holdfast, endpoint):
    with connect_sync(endpoint) as bus:
        bus.create_topic("first")
        bus.publish("first", b"paid")
        bus.publish_later("first", b"", delay="1d", name="reminder")
        for group in ("moved", "forgotten"):
            bus.create_group(group, GroupDefinition(topics="first"))
    started = json.loads(holdfast("repartition", "start", "first", "second", "--json").stdout)
    assert "stays behind in first:\n  named delayed" in holdfast("repartition", "status", "first").stdout
    assert holdfast("repartition", "move", "first", "moved").stderr == ""
    warning = holdfast("topic", "delete", "first", "--yes").stderr
    assert "warning: group forgotten must still move to second" in warning
    holdfast("route", "delete", started["route"], "--yes")
    holdfast("repartition", "start", "second", "third")
    assert "repeats their effects" in holdfast("repartition", "move", "second", "moved").stderr
    assert "warning" not in holdfast("topic", "delete", "second", "--yes").stderr
