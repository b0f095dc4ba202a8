"""Setting the archive warns about a location that is unfit, and an erase about bytes that stay."""

import pytest

from tests.support.archiving_broker import KEY, running
from tests.support.odd_store import odd_store


@pytest.mark.parametrize(
    ("backups", "archive", "overlaps"),
    [
        ("bus", "bus", True),
        ("bus", "bus/old/archive", True),
        ("bus/daily", "bus", True),
        ("bus", "bus2", False),
    ],
)
async def test_a_folder_with_backups_is_named(tmp_path, caplog, backups, archive, overlaps):
    async with running(tmp_path / "data") as site:
        await site.bus.backup(tmp_path / backups)
        assert len((await site.bus.set_archive(tmp_path / archive, wait=0)).warnings) == overlaps
    assert (f"{tmp_path / backups} holds backups" in caplog.text) == overlaps


@pytest.mark.parametrize("refused", [[], ["DELETE"], ["LIST"], ["DELETE", "LIST"]])
async def test_credentials_that_cannot_delete_or_list_are_reported(tmp_path, monkeypatch, refused):
    with odd_store(tmp_path, monkeypatch) as server:
        server.refuses = dict.fromkeys(refused, (403, "AccessDenied"))
        async with running(tmp_path / "data") as site:
            status = await site.bus.set_archive("s3://bucket/archive", wait=0)
    for method, warning in zip(refused, status.warnings, strict=True):
        assert warning.startswith(f"the leader cannot {method.lower()}")


@pytest.mark.parametrize("version", ["", "3HL4kqtJ"])
async def test_a_bucket_with_versioning_is_reported(tmp_path, monkeypatch, version):
    with odd_store(tmp_path, monkeypatch) as server:
        server.version = version
        async with running(tmp_path / "data") as site:
            status = await site.bus.set_archive("s3://bucket/archive")
            await site.bus.create_topic("t", partitions=1, archive_after_ms=1)
            await site.publish()
            await site.archive()
            for result in status, await site.bus.erase("t", KEY):
                assert ("keeps old versions" in "".join(result.warnings)) == bool(version)
