"""Brokers that may open few files: connections are refused, and nothing stops."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster

_FEW = ["sh", "-c", 'ulimit -n 120; exec "$@"', "sh"]


@pytest.mark.release
@pytest.mark.timeout(180)
async def test_more_clients_than_descriptors_stop_no_broker(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path)
    for broker in cluster.brokers.values():
        broker.prefix = _FEW
    with cluster, ExitStack() as clients:
        follower, restarted = (node for node in cluster.brokers if node != cluster.wait_leader())
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("orders")
            host, port = cluster.brokers[follower].endpoint.split(":")
            for _ in range(200):
                clients.enter_context(socket.create_connection((host, int(port)), timeout=10))
            # It looks at its open files now and then, and says what it finds.
            log = cluster.brokers[follower].log_path
            deadline = time.monotonic() + 60
            while "file descriptors are in use" not in log.read_text():
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            # The follower has to let it in again, and opens files of its own meanwhile.
            assert cluster.brokers[restarted].stop() == 0
            cluster.brokers[restarted].start()
            cluster.wait_serving(restarted)
            acks = [await bus.publish("orders", b"%d" % number) for number in range(20)]
            assert [ack.offset for ack in acks] == list(range(20))
        assert all(broker.running for broker in cluster.brokers.values())
        clients.close()
        cluster.wait_serving(follower)
