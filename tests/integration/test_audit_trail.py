"""Tries to erase, forge and bypass the audit trail."""

from __future__ import annotations

import asyncio
import getpass

import pytest

from holdfast.cli.commands.recover import recover
from holdfast.errors import PermissionDeniedError

from .secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

TRAIL = "holdfast.audit"


async def test_only_an_administrator_changes_or_deletes_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        keeper = await cluster.as_("keeper", "manage topic:*", f"manage {TRAIL}")
        await keeper.create_topic("orders")
        for change in (keeper.update_topic(TRAIL, retention_ms=1), keeper.delete_topic(TRAIL)):
            with pytest.raises(PermissionDeniedError, match="only an administrator may change or delete it"):
                await change
        assert not (await cluster.admin.check_access("keeper", "manage", TRAIL)).allowed
        await cluster.admin.delete_topic(TRAIL)
        [record] = await cluster.trail()
        assert (record["identity"], record["action"]) == ("admin", "delete topic")


async def test_recover_is_in_the_trail(tmp_path):
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders")
    await asyncio.to_thread(recover, tmp_path / "data", yes=True)
    (tmp_path / "again").mkdir()
    (tmp_path / "data").rename(tmp_path / "again" / "data")
    async with secured(tmp_path / "again") as cluster:
        await cluster.topics("later")
        records = await cluster.trail()
    assert [each["action"] for each in records] == ["create topic", "recover", "create topic"]
    assert records[1]["details"]["user"] == getpass.getuser()
