"""Stores of many TiB can be opened, written and replaced. Their files are sparse."""

from __future__ import annotations

import os
import struct

import pytest

from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import MAX_QUOTA_BYTES, make
from holdfast.storage.identity import open_existing, open_store
from holdfast.storage.port import Table

GIB, TIB = 1 << 30, 1 << 40
#: Each of LMDB's two meta pages holds the number of the last page in use at this offset.
LAST_PAGE_AT = 136
VALUE = bytes(4 << 20)


def make_large(folder, size):
    """Create a data directory whose file, as LMDB sees it, is in use up to ``size``."""
    store = open_store(folder, "c", "n1", GIB)
    file, page = store.path / "data.mdb", store.page_size
    store.close()
    try:
        os.truncate(file, size)
    except OSError as error:
        pytest.skip(f"this file system has no file of {size} bytes: {error}")
    with file.open("r+b") as opened:
        for meta in (0, page):
            opened.seek(meta + LAST_PAGE_AT)
            opened.write(struct.pack("=Q", size // page - 1))


def grow(store):
    store.writer().put(Table.META, b"large", VALUE)
    store.commit()


@pytest.mark.parametrize("size", [2 * TIB, 16 * TIB - GIB])
def test_the_offline_commands_have_room_to_write_and_to_copy(tmp_path, size):
    make_large(tmp_path, size)
    with open_existing(tmp_path) as (store, _, _):
        grow(store)
        assert (store.path / "data.mdb").stat().st_size > size
        vacuum(store)
        assert store._side.environment.env.info()["map_size"] > size, "a full copy would not have fitted"
        with store.read() as r:
            assert r.get(Table.META, b"large") == VALUE


@pytest.mark.parametrize("quota", [16 * TIB, MAX_QUOTA_BYTES])
async def test_a_broker_with_a_large_quota_has_room_for_a_snapshot(tmp_path, quota):
    async with Broker(make(listen="127.0.0.1:0", data_dir=tmp_path, quota_bytes=quota)) as broker:
        await broker.wait_ready()
        broker.store.stage().discard()
        assert broker.store._side.environment.env.info()["map_size"] > quota


def test_a_broker_whose_file_exceeds_its_quota_can_still_write(tmp_path):
    make_large(tmp_path, 2 * TIB)
    store = open_store(tmp_path, "c", "n1", GIB)
    try:
        grow(store)
    finally:
        store.close()
