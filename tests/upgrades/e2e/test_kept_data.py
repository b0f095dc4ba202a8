"""Data directories of every format since the first open whole; ``scripts/keep_data.py`` made them."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

import holdfast
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.file_stores.targets import Directory
from holdfast.storage.identity import NEWEST_FORMAT
from tests.support.brokers import single

KEPT = sorted((Path(__file__).parents[2] / "golden" / "data").glob("*.tar.xz"))
#: What the script had published; a group had settled 40 of these.
ORDERS = [(b"k%d" % (n % 7), b'{"key": "k%d", "value": "order %d"}' % (n % 7, n)) for n in range(100)]
#: From format 13 on, the script also published this record, which is stored in three pieces.
LARGE = b"0123456" * 20_000


@pytest.fixture(autouse=True)
def kept_bucket(tmp_path, monkeypatch):
    """Serve the bucket that the data names from the objects that were packed with it."""
    monkeypatch.setattr(
        "holdfast.rpc.features.archive.bucket.open_target", lambda url: Directory(tmp_path / "archive")
    )


async def check_schema_and_archive(bus):
    assert sorted([(record.key, record.value) async for record in bus.replay("old")]) == sorted(ORDERS)
    report = await bus.verify_archive()
    assert (report.ok, report.records) == (True, len(ORDERS))
    assert (await bus.topic("old")).archive_after_ms == 1_000
    assert (await bus.schema("old")).version == 1
    with pytest.raises(holdfast.InvalidArgumentError, match="required"):
        await bus.publish("old", {"key": "k0"})


def format_of(archive):
    return int(archive.name.removeprefix("format-").partition(".")[0])


def test_every_format_has_a_kept_directory():
    assert sorted(map(format_of, KEPT)) == [*range(1, NEWEST_FORMAT + 1)], (
        "save one with scripts/keep_data.py"
    )


@pytest.mark.parametrize("archive", KEPT, ids=lambda path: path.name.partition(".")[0])
async def test_a_kept_directory_opens_whole(archive: Path, tmp_path: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path, filter="data")
    # The second start reads what the first one made of it.
    for unsettled in (60, 0):
        async with (
            single(tmp_path, cluster_id="kept") as (broker, _),
            holdfast.connect(broker.client_address) as bus,
        ):
            # Older data has risen to this level by itself, so the checks below see it after that change.
            assert (await bus.status()).level >= LOWEST_SERVED
            assert (await bus.topic("orders")).partitions == 2
            kept = [(record.key, record.value) async for record in bus.replay("orders")]
            assert sorted(kept) == sorted(ORDERS)
            if format_of(archive) >= 8:
                await check_schema_and_archive(bus)
            if format_of(archive) >= 13:
                assert [record.value async for record in bus.replay("large")] == [LARGE]
            assert sum(lag.records for lag in await bus.lag("billing")) == unsettled
            async with bus.subscribe("orders", group="billing") as billing:
                for _ in range(unsettled):
                    (record,) = await billing.take(1)
                    record.ack()
                await billing.committed()
