"""Fills a cluster and backs it up three times: ``backup.py ADDRESS FOLDER``.

``keep_backup.py`` runs this with a release's own client, so it uses only calls that every release has.
Beside the backup, ``facts.json`` gets what the broker has confirmed, each with the log index after it.
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from pathlib import Path
from typing import Any

import holdfast

_RECORDS_IN_ROUND = 8
_SETTLED_IN_ROUND = 3


async def publish(bus: holdfast.Client, number: int) -> dict[str, Any]:
    """Publish a record twice under one idempotency key, and return what is stored."""
    key = f"customer {number % 5}" if number % 4 else None
    value, headers = f"order {number}", {"number": str(number)} if number % 3 else {}
    timestamp_us = 1_700_000_000_000_000 + number
    # An outbox makes keys of the second form, which level 11 stores in the order of their time.
    token = b"order-%d" % number if number % 2 else b"\xffhf1" + number.to_bytes(20, "little")
    ack, _ = [
        await bus.publish(
            "orders", value.encode(), key, headers=headers, timestamp=timestamp_us, idempotency_key=token
        )
        for _ in range(2)
    ]
    return {
        "index": (await bus.status()).applied_index,
        "partition": ack.partition,
        "offset": ack.offset,
        "key": key,
        "value": value,
        "headers": headers,
        "timestamp_us": timestamp_us,
    }


async def settle(bus: holdfast.Client) -> dict[str, Any]:
    """Let a group acknowledge a few records, and return their values."""
    values = []
    async with bus.subscribe("orders", group="billing") as billing:
        for _ in range(_SETTLED_IN_ROUND):
            (record,) = await billing.take(1)
            record.ack()
            values.append(record.value.decode())
        await billing.committed()
    return {"index": (await bus.status()).applied_index, "values": values}


async def main(address: str, folder: Path) -> None:
    """Take two points with tables, and a third that a restore reaches only through the log."""
    records: list[dict[str, Any]] = []
    settled = []
    async with holdfast.connect(address, connect_timeout=120, timeout=120) as bus:
        await bus.create_topic("orders", partitions=2, retention_ms=0, idempotency_ttl_ms=86_400_000)
        for is_full in (True, True, False):
            # A deleted topic leaves log entries that a pruning can remove.
            await bus.create_topic("short", partitions=1)
            await bus.publish("short", b"deleted")
            await bus.delete_topic("short")
            for _ in range(_RECORDS_IN_ROUND):
                records.append(await publish(bus, len(records)))
            settled.append(await settle(bus))
            await bus.backup(folder / "backup", full=is_full)
        facts = {"level": (await bus.status()).level, "records": records, "settled": settled}
    (folder / "facts.json").write_text(json.dumps(facts, indent=1))


if __name__ == "__main__":
    # A group's members are stored with the name of their host, which must not reach the repository.
    socket.gethostname = lambda: "kept"
    asyncio.run(main(sys.argv[1], Path(sys.argv[2])))
