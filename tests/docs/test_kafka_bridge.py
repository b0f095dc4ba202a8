"""The Kafka bridge copies both ways. KAFKA_BROKERS names a real Kafka instead of librdkafka's mock."""

import os
import shutil
import subprocess
import sys
import uuid
from contextlib import closing, contextmanager
from itertools import islice, takewhile
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from tests.support.waiting import eventually_sync

BRIDGE = str(Path(__file__).resolve().parents[2] / "examples" / "kafka_bridge.py")
COUNT = 3000


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path, size=1) as started:
        yield started


@pytest.fixture
def broker(cluster):
    return cluster.endpoints[0]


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


@pytest.mark.release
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
        assert len(list(bus.replay("copy"))) == COUNT
        # Without a start, the brokers refuse the group if others have long been reading the topic.
        assert bus.group(f"to-kafka.copy.{target}").definition.start == "earliest"


@pytest.mark.release
def test_two_bridges_copy_each_message_once_through_a_restore_and_a_seek(
    kafka, cluster, broker, environment, tmp_path
):
    from confluent_kafka import Producer

    address, source, _ = kafka
    environment["KAFKA_BROKERS"] = address
    producer, (node,) = Producer({"bootstrap.servers": address}), cluster.brokers.values()

    def send(value):
        """Send a message to Kafka, and return the copies that are stored before it."""
        producer.produce(source, value, "key")
        assert producer.flush(60) == 0
        copies = (record.value for record in bus.replay("copy", follow=True))
        return list(takewhile(lambda copy: copy != value, copies))

    with holdfast.connect_sync(broker) as bus:
        bus.create_topic("copy", partitions=1)
        arguments = environment, "from-kafka", source, "copy"
        with killed_at_exit(*arguments):
            send(b"1")
            bus.backup(tmp_path / "backup")
            send(b"2")
            node.kill()
            shutil.rmtree(node.data_dir)
            assert run(["restore", str(tmp_path / "backup"), "--data-dir", str(node.data_dir)]) == 0
            cluster.start()
            assert send(b"3") == [b"1", b"2"]

            with killed_at_exit(*arguments):
                name = f"from-kafka.{source}.copy"
                eventually_sync(lambda: len(bus.group(name).members) == 2)
                bus.seek_group(name, name, "earliest")
                send(b"4")
                assert send(b"5") == [b"1", b"2", b"3", b"4"]
