"""Copies a topic from Kafka into Holdfast, or from Holdfast into Kafka, until Ctrl-C.

    python kafka_bridge.py from-kafka KAFKA_TOPIC HOLDFAST_TOPIC
    python kafka_bridge.py to-kafka HOLDFAST_TOPIC KAFKA_TOPIC

Both topics must exist. The program needs confluent-kafka, and reads Kafka's addresses from KAFKA_BROKERS.
"""

import json
import os
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Message, Producer, TopicPartition

import holdfast
from holdfast.errors import HistoryChangedError, TransactionRefusedError

BROKERS = os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450")
KAFKA = {"bootstrap.servers": os.environ.get("KAFKA_BROKERS", "127.0.0.1:9092")}


def from_kafka(bus: holdfast.SyncClient, source: str, target: str) -> None:
    """Copy each message exactly once.

    A checkpoint is a record with Kafka's next offsets. Each transaction consumes one checkpoint and publishes
    the next, so the transaction fails if a restore or a second bridge has outdated the offsets.
    """
    name = f"from-kafka.{source}.{target}"
    bus.create_topic(name, partitions=1, compact_after="1m", idempotency_ttl="1m", if_not_exists=True)
    if not bus.topic(name).partition_info[0].end_offset:
        bus.publish(name, {}, "offsets", idempotency_key="first")
    # With "error", the bridge stops if Kafka's retention has removed messages that were not copied yet.
    settings = {"group.id": "holdfast-bridge", "enable.auto.commit": False, "auto.offset.reset": "error"}
    with (
        closing(Consumer(KAFKA | settings)) as consumer,
        bus.join(name, holdfast.GroupDefinition(topics=[name]), give_up_after=None) as checkpoints,
    ):
        topic = consumer.list_topics(source, timeout=30).topics[source]
        if topic.error:
            raise KafkaException(topic.error)
        offsets: dict[int, int] = {}
        for checkpoint in checkpoints:
            if checkpoint.offset + 1 < bus.topic(name).partition_info[0].end_offset:
                checkpoint.ack()  # Someone has rewound the group, and only the last checkpoint counts.
                continue
            stored = dict.fromkeys(topic.partitions, OFFSET_BEGINNING)
            stored |= {int(partition): offset for partition, offset in json.loads(checkpoint.value).items()}
            if stored != offsets:
                offsets = stored
                consumer.assign([TopicPartition(source, *place) for place in offsets.items()])
            # After these errors, the brokers deliver the valid checkpoint again.
            with suppress(HistoryChangedError, TransactionRefusedError), bus.transaction() as transaction:
                for message in next_messages(consumer):
                    _, time_ms = message.timestamp()
                    transaction.publish(
                        target,
                        message.value() or b"",
                        message.key() or None,
                        headers=[(header, value or b"") for header, value in message.headers() or ()],
                        timestamp=datetime.fromtimestamp(time_ms / 1000, UTC) if time_ms > 0 else None,
                    )
                    offsets[message.partition()] = message.offset() + 1
                transaction.consume(checkpoint)
                transaction.publish(name, offsets, "offsets")


def next_messages(consumer: Consumer) -> Iterator[Message]:
    """Yield the messages for one transaction, which holds at most 16 MiB. Wait only for the first one."""
    count = size = 0
    while count < 500 and size < 8 << 20 and (message := consumer.poll(0 if count else 2)) is not None:
        if message.error():
            raise KafkaException(message.error())
        count, size = count + 1, size + len(message)
        yield message


def to_kafka(bus: holdfast.SyncClient, source: str, target: str) -> None:
    """Copy each record at least once: a batch is acknowledged after Kafka has confirmed all of it."""
    # This partitioner puts a key into the same partition as Kafka's Java client does.
    producer = Producer(KAFKA | {"enable.idempotence": True, "partitioner": "murmur2_random"})
    compacted = bus.topic(source).compact_after is not None

    @bus.subscriber(source, group=f"to-kafka.{source}.{target}", start="earliest", batch=500)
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
