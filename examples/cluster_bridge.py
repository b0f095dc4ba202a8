"""Copies a topic from one Holdfast cluster to another without duplicates, until Ctrl-C.

    python cluster_bridge.py SOURCE_CONTEXT TARGET_CONTEXT TOPIC

Save both contexts with `holdfast context add`. The bridge creates the topic in the target cluster.
"""

import asyncio
import sys
from contextlib import suppress

import holdfast


async def bridge(source: holdfast.Client, target: holdfast.Client, topic: str, name: str) -> None:
    """Copy each record once, in the order of its key. ``name`` must stay the same across restarts."""
    # An empty value deletes its key only if the target is compacted too.
    compact_after = (await source.topic(topic)).compact_after
    await target.create_topic(topic, compact_after=compact_after, if_not_exists=True)

    # The source delivers a record again unless the handler has returned, and the target drops the repeat.
    @source.subscriber(topic, group=name, start="earliest", ordering="key", concurrency=100)
    async def copy(record: holdfast.Record) -> None:
        await target.publish(
            topic,
            record.value,
            record.key,
            # Holdfast's own headers name groups and offsets, which mean something else in the target.
            headers=[header for header in record.headers if not header[0].startswith("holdfast-")],
            timestamp=record.timestamp,
            # A restored cluster gives old offsets to new records, so the append time is part of the key.
            idempotency_key=f"{name}/{record.partition}/{record.offset}/{record.append_time_us}",
        )

    await source.run()


async def main(source_context: str, target_context: str, topic: str) -> None:
    async with (
        holdfast.connect(context=source_context) as source,
        holdfast.connect(context=target_context) as target,
    ):
        await bridge(source, target, topic, f"bridge.{source_context}.{target_context}.{topic}")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
