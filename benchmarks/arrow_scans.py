"""Measures typed Arrow scans: ``python -m benchmarks arrow-scans``.

One local broker holds JSON records of about 100 bytes, published 10,000 at a time. The benchmark prints the
client's memory during an export to Parquet, and its processor time for filling a data frame.
"""

from __future__ import annotations

import json
import os
import tempfile
import time
from collections.abc import Callable, Sequence, Sized
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import pandas
import pyarrow as pa
from pyarrow.parquet import ParquetWriter

import holdfast
from benchmarks.harness import local_cluster
from benchmarks.options import Option, parse_options
from benchmarks.usage import usage
from holdfast.integrations.arrow import scan

_BATCH = 10_000
_FRAME = 200_000
_VALUE = b'{"id":%d,"customer":"customer-%d","cents":%d,"paid":true,"note":"leave it at the door"}'


@dataclass
class Order:
    id: int
    customer: str
    cents: int
    paid: bool
    note: str


def export(bus: holdfast.SyncClient, path: Path) -> None:
    """Write all records as Parquet, and print the highest memory use in each quarter of the export."""
    orders, memory, rows = scan(bus, "orders", value=Order), [], 0
    with ParquetWriter(path, orders.schema, compression="zstd") as writer:
        for batch in orders.to_reader():
            writer.write_batch(batch)
            rows += len(batch)
            memory.append(usage([os.getpid()]).anonymous_bytes // 10**6)
    step = -(-len(memory) // 4)
    print(
        f"{rows:,} rows; MB by quarter:", *(max(memory[at : at + step]) for at in range(0, len(memory), step))
    )


def compare(bus: holdfast.SyncClient, records: int) -> None:
    """Fill a pandas frame with the same columns in each way, in five alternating rounds."""

    def replayed() -> pandas.DataFrame:
        return pandas.DataFrame(
            dict(
                json.loads(r.value),
                topic=r.topic,
                partition=r.partition,
                offset=r.offset,
                key=r.key,
                timestamp=r.timestamp_us,
            )
            for r in bus.replay("orders", end=records)
        )

    def scanned(value: object) -> pandas.DataFrame:
        return pa.table(scan(bus, "orders", value=value, end=records)).flatten().to_pandas()

    schema = pa.schema(scan(bus, "orders", value=Order).schema.field("value").type)
    ways: dict[str, Callable[[], Sized]] = {
        "replay": replayed,
        "scan, dataclass": lambda: scanned(Order),
        "scan, schema": lambda: scanned(schema),
    }
    costs: dict[str, list[float]] = {name: [] for name in ways}
    for name in list(ways) * 5:
        began = time.process_time()
        rows = len(ways[name]())
        costs[name].append((time.process_time() - began) / rows * 1e6)
    for name, each in costs.items():
        print(
            f"{name:<16}{median(each):5.2f} µs per record; speed {median(costs['replay']) / median(each):.1f}"
        )


OPTIONS = (Option("--records", 10_000_000, quick=1000),)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    records = options.records
    with (
        tempfile.TemporaryDirectory() as folder,
        local_cluster(1) as cluster,
        holdfast.connect_sync(cluster.endpoints) as bus,
    ):
        bus.create_topic("orders", partitions=1)
        for first in range(0, records, _BATCH):
            bus.publish_many(
                "orders",
                [_VALUE % (n, n % 997, n % 9973) for n in range(first, min(first + _BATCH, records))],
            )
        export(bus, Path(folder) / "orders.parquet")
        compare(bus, min(records, _FRAME))


if __name__ == "__main__":
    main()
