"""The bridge between two clusters copies each record once, although it is killed and reads records again."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from tests.support.waiting import eventually_sync

BRIDGE = str(Path(__file__).resolve().parents[2] / "examples" / "cluster_bridge.py")


@contextmanager
def bridge_that_is_killed():
    with subprocess.Popen([sys.executable, BRIDGE, "shop", "finance", "orders"], env=os.environ) as bridge:
        try:
            yield
        finally:
            bridge.kill()


def by_key(bus):
    found = [(r.key, r.value, r.timestamp_us, dict(r.headers)["shop"]) for r in bus.replay("orders")]
    return sorted(found, key=lambda each: each[0])


@pytest.mark.release
def test_no_record_is_lost_doubled_or_reordered(broker, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    with (
        LocalCluster(tmp_path / "finance", size=1) as other,
        holdfast.connect_sync(broker) as source,
        holdfast.connect_sync(other.endpoints) as target,
    ):
        for name, address in ("shop", broker), ("finance", other.endpoints[0]):
            assert run(["context", "add", name, "--endpoint", address]) == 0

        def publish(numbers):
            keys = [n % 20 for n in numbers]
            source.publish_many("orders", list(map(str, numbers)), keys, headers={"shop": "7"})

        source.create_topic("orders", partitions=3, compact_after_ms=3_600_000)
        publish(range(200))
        with bridge_that_is_killed():
            eventually_sync(lambda: target.topics() and by_key(target))
        # Without a start, the brokers refuse the group if others have long been reading the topic.
        assert source.group("bridge.shop.finance.orders").definition.start == "earliest"
        # This is the worst outcome of a crash: none of the acknowledgements was stored.
        source.seek_group("bridge.shop.finance.orders", None, "earliest")
        publish(range(200, 220))
        with bridge_that_is_killed():
            eventually_sync(lambda: len(by_key(target)) >= 220)
        assert by_key(target) == by_key(source)
        assert target.topic("orders").compact_after_ms == 3_600_000
