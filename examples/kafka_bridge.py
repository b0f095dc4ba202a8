"""Copies a topic from Kafka into Holdfast, or from Holdfast into Kafka, until Ctrl-C.

    python kafka_bridge.py from-kafka KAFKA_TOPIC HOLDFAST_TOPIC
    python kafka_bridge.py to-kafka HOLDFAST_TOPIC KAFKA_TOPIC

Both topics must exist. The program needs confluent-kafka, and reads Kafka's addresses from KAFKA_BROKERS.
"""

import os
import sys
from contextlib import closing, suppress
from datetime import timedelta

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Message, Producer, TopicPartition

import holdfast

BROKERS = os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450")
KAFKA = {"bootstrap.servers": os.environ.get("KAFKA_BROKERS", "127.0.0.1:9092")}
OFFSETS = "kafka-bridge.offsets"


def from_kafka(bus: holdfast.SyncClient, source: str, target: str) -> None:
    """Copy each message exactly once: one transaction stores messages together with Kafka's next offsets."""
    bus.create_topic(
        OFFSETS,
        partitions=1,
        compact_after_ms=60_000,
        idempotency_ttl_ms=timedelta(minutes=10),
        if_not_exists=True,
    )
    name = f"{source}/{target}"
    with bus.table(OFFSETS, payload=dict[int, int]) as stored:
        offsets = dict(stored.get(name, {}))
    # With "error", the bridge stops if Kafka's retention has removed messages that were not copied yet.
    settings = {"group.id": "holdfast-bridge", "enable.auto.commit": False, "auto.offset.reset": "error"}
    with closing(Consumer(KAFKA | settings)) as consumer:
        topic = consumer.list_topics(source, timeout=30).topics[source]
        if topic.error:
            raise KafkaException(topic.error)
        consumer.assign(
            [TopicPartition(source, p, offsets.get(p, OFFSET_BEGINNING)) for p in topic.partitions]
        )
        while True:
            if messages := consumer.consume(500, timeout=0.2):
                store(bus, target, name, messages, offsets)


def store(
    bus: holdfast.SyncClient, target: str, name: str, messages: list[Message], offsets: dict[int, int]
) -> None:
    """Store messages, and advance the offsets past them."""
    if len(messages) > 1 and sum(map(len, messages)) > 8 << 20:  # A transaction holds at most 16 MiB.
        store(bus, target, name, messages[: len(messages) // 2], offsets)
        store(bus, target, name, messages[len(messages) // 2 :], offsets)
        return
    # A second bridge that continues from the same offsets repeats this key, and its transaction fails.
    step = f"{name}/{sum(offsets.values())}"
    with bus.transaction(refuse_partial_repeat=True) as transaction:
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
            _, time_ms = message.timestamp()
            transaction.publish(
                target,
                message.value() or b"",
                message.key() or None,
                headers=[(header, value or b"") for header, value in message.headers() or ()],
                timestamp=time_ms * 1000 if time_ms > 0 else None,
            )
            offsets[message.partition()] = message.offset() + 1
        transaction.publish(OFFSETS, offsets, name, idempotency_key=step)


def to_kafka(bus: holdfast.SyncClient, source: str, target: str) -> None:
    """Copy each record at least once: a batch is acknowledged after Kafka has confirmed all of it."""
    # This partitioner puts a key into the same partition as Kafka's Java client does.
    producer = Producer(KAFKA | {"enable.idempotence": True, "partitioner": "murmur2_random"})
    compacted = bus.topic(source).compact_after_ms > 0

    @bus.subscriber(source, group=f"kafka-bridge.{source}.{target}", batch=500)
    def forward(records: list[holdfast.Record]) -> None:
        reports = []
        for record in records:
            producer.produce(
                target,
                None if compacted and not record.value else record.value,  # Kafka's tombstone is null.
                record.key,
                headers=list(record.headers),
                timestamp=max(record.timestamp_us // 1000, 0),
                on_delivery=lambda error, _message: reports.append(error),
            )
        producer.flush()
        for error in filter(None, reports):
            raise KafkaException(error)

    bus.run()


if __name__ == "__main__":
    directions = {"from-kafka": from_kafka, "to-kafka": to_kafka}
    if len(sys.argv) != 4 or sys.argv[1] not in directions:
        sys.exit(__doc__)
    with suppress(KeyboardInterrupt), holdfast.connect_sync(BROKERS) as client:
        directions[sys.argv[1]](client, *sys.argv[2:])
