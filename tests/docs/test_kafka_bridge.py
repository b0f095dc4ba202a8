"""The Kafka bridge copies both ways. KAFKA_BROKERS names a real Kafka instead of librdkafka's mock."""

import os
import runpy
import subprocess
import sys
import uuid
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.errors import DuplicateKeysError

BRIDGE = str(Path(__file__).resolve().parents[2] / "examples" / "kafka_bridge.py")
COUNT = 3000

pytestmark = pytest.mark.slow


@pytest.fixture
def broker(tmp_path):
    with LocalCluster(tmp_path, size=1) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def kafka():
    """Yield Kafka's addresses and the names of two empty topics."""
    from confluent_kafka import Producer
    from confluent_kafka.admin import AdminClient, NewTopic

    topics = [uuid.uuid4().hex for _ in range(2)]
    if real := os.environ.get("KAFKA_BROKERS"):
        admin = AdminClient({"bootstrap.servers": real})
        for created in admin.create_topics([NewTopic(name, 4) for name in topics]).values():
            created.result()
        yield real, *topics
    else:
        mock = Producer({"test.mock.num.brokers": 1})
        for name in topics:
            (node,) = mock.list_topics(name, timeout=30).brokers.values()
        yield f"{node.host}:{node.port}", *topics


@contextmanager
def killed_at_exit(environment, *arguments):
    with subprocess.Popen([sys.executable, BRIDGE, *arguments], env=environment) as bridge:
        try:
            yield
        finally:
            bridge.kill()


def test_messages_go_there_and_back_through_a_killed_bridge(kafka, broker, environment):
    from confluent_kafka import Consumer, Producer, TopicPartition

    address, source, target = kafka
    environment["KAFKA_BROKERS"] = address
    sent = [
        (b"k%d" % (n % 7), b"\xff%d" % n, [("n", b"%d" % n)], 1_700_000_000_000 + n) for n in range(COUNT)
    ]
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
    with holdfast.connect_sync(broker) as bus:
        bus.create_topic("copy", partitions=3)
        for part, awaited in ((sent[:-500], 1), (sent[-500:], COUNT)):
            for key, value, headers, time_ms in part:
                producer.produce(source, value, key, headers=headers, timestamp=time_ms)
            assert producer.flush(60) == 0
            with killed_at_exit(environment, "from-kafka", source, "copy"):
                list(islice(bus.replay("copy", follow=True), awaited))

        back = []
        with (
            killed_at_exit(environment, "to-kafka", "copy", target),
            closing(Consumer({"bootstrap.servers": address, "group.id": "test"})) as consumer,
        ):
            consumer.assign([TopicPartition(target, partition, 0) for partition in range(4)])
            while len(back) < COUNT:
                back += consumer.consume(COUNT, 0.2)
        got = [(each.key(), each.value(), each.headers(), each.timestamp()[1]) for each in back]
        # The sort is stable, so this also compares the order within each key.
        assert sorted(got, key=lambda row: row[0]) == sorted(sent, key=lambda row: row[0])

        # A second bridge that started with the first one still has no offsets.
        with pytest.raises(DuplicateKeysError):
            runpy.run_path(BRIDGE)["store"](bus, "copy", f"{source}/copy", back[:3], {})
        assert len(list(bus.replay("copy"))) == COUNT
