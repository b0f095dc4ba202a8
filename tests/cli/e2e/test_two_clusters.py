"""A command that is pasted beside a second cluster acts on the cluster that has printed it."""

import re
import shlex

import pytest

from holdfast import GroupDefinition, ParkRecord, connect_sync
from holdfast.chaos.processes import LocalCluster
from tests.support.shell import command_line

DAY_MS = 86_400_000


@pytest.mark.release
@pytest.mark.not_with_secure("the contexts have no credentials")
def test_advice_for_staging_leaves_production_alone(endpoint, holdfast, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with LocalCluster(tmp_path / "staging", size=1) as staging:
        for address, days in (endpoint, 365), (staging.endpoints[0], 1):
            with connect_sync(address) as bus:
                bus.create_topic("orders", protected=True)
                bus.create_topic("audit", retention_ms=days * DAY_MS)
        holdfast("context", "add", "staging", "--endpoint", staging.endpoints[0])

        # A broker words the refusal. The second terminal chooses staging by its variable.
        refusal = holdfast("topic", "delete", "orders", "--yes", "--context", "staging", status=1).stderr
        in_staging = command_line(staging.endpoints[0], tmp_path)
        in_staging("topic", "update", "audit", "--retention", "3d")
        listed = in_staging("changes", "audit").stdout
        for found in re.search(r"`holdfast (.*?)`", refusal), re.search(r"undo: holdfast (.*)", listed):
            holdfast(*shlex.split(found[1]))

        for address, is_protected, days in (endpoint, True, 365), (staging.endpoints[0], False, 1):
            with connect_sync(address) as bus:
                assert bus.topic("orders").protected == is_protected
                assert bus.topic("audit").retention_ms == days * DAY_MS


def test_each_command_in_a_workers_log_names_the_cluster(endpoint, caplog):
    caplog.set_level("INFO", "holdfast")
    with connect_sync(endpoint) as bus:
        bus.create_topic("parcels", partitions=1)
        bus.create_group("scanner", GroupDefinition(topics=["parcels"], ordering="key", where="key != ''"))
        bus.publish("parcels", b"1", key="k")

        @bus.subscriber("parcels", group="scanner", ordering="key")
        def park(_: bytes):
            bus.stop()
            raise ParkRecord

        bus.run(signals=False)
    advice = [line for line in caplog.messages if "holdfast group" in line]
    assert {re.search(r"holdfast group (\w+)", line)[1] for line in advice} == {"seek", "update", "restore"}
    named = [line for line in caplog.messages if line.startswith(f"cluster at {endpoint}: ")]
    assert named == advice
