"""Unpacks the backups that ``scripts/keep_backup.py`` has kept, and compares restored data with them."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import holdfast
from holdfast.rpc.settings import make
from tests.support.brokers import ready_broker

FOLDER = Path(__file__).parents[2] / "golden" / "backups"
LEVELS = sorted(int(path.name.removeprefix("level-").partition(".")[0]) for path in FOLDER.glob("*.tar.xz"))


class KeptBackup:
    """Holds a backup's place, and what the release's broker had confirmed before the backup ended."""

    def __init__(self, level: int, folder: Path) -> None:
        with tarfile.open(FOLDER / f"level-{level}.tar.xz") as tar:
            tar.extractall(folder, filter="data")
        self.place = folder / "backup"
        self._facts = json.loads((folder / "facts.json").read_text())
        assert self._facts["level"] == level

    @property
    def late_index(self) -> int:
        """Return an index between the last two points, with keyed records on both sides of it."""
        return self._facts["records"][-3]["index"]

    def records(self, index: int) -> list[dict]:
        """Return the records that were stored up to a log index."""
        return [record for record in self._facts["records"] if record["index"] <= index]

    async def check(self, data_dir: Path, index: int) -> None:
        """Start a broker on data that was restored to ``index``, and check its records and its group."""
        wanted = sorted(self.records(index), key=lambda record: (record["partition"], record["offset"]))
        settled = {value for it in self._facts["settled"] if it["index"] <= index for value in it["values"]}
        waiting = sorted(record["value"] for record in wanted if record["value"] not in settled)
        async with (
            ready_broker(make(listen="127.0.0.1:0", data_dir=data_dir, cluster_id="kept")) as broker,
            holdfast.connect(broker.client_address) as bus,
        ):
            assert [topic.name for topic in await bus.topics() if topic.name in ("orders", "short")] == [
                "orders"
            ]
            found = sorted([record async for record in bus.replay("orders")], key=lambda record: record[:3])
            assert [_described(record) for record in found] == [
                {name: value for name, value in record.items() if name != "index"} for record in wanted
            ]
            assert sum(lag.records for lag in await bus.lag("billing")) == len(waiting)
            delivered = []
            async with bus.subscribe("orders", group="billing") as billing:
                for _ in waiting:
                    (record,) = await billing.take(1)
                    record.ack()
                    delivered.append(record.value.decode())
            assert sorted(delivered) == waiting


def _described(record: holdfast.Record) -> dict:
    return {
        "partition": record.partition,
        "offset": record.offset,
        "key": None if record.key is None else record.key.decode(),
        "value": record.value.decode(),
        "headers": {name: value.decode() for name, value in record.headers},
        "timestamp_us": record.timestamp_us,
    }
