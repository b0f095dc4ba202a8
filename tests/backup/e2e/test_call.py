"""``Cluster.Backup`` as other tools call it."""

from __future__ import annotations

import asyncio
from pathlib import Path

import grpc
import pytest

from holdfast.errors import UnavailableError
from holdfast.rpc.features.backup import service as backup
from holdfast.rpc.node.clock import SystemClock
from holdfast.v1 import cluster_pb2
from tests.support.brokers import error_of, single
from tests.support.waiting import eventually


async def parts(stub: object, **request: object) -> list[cluster_pb2.BackupPart]:
    return [part async for part in stub.Backup(cluster_pb2.BackupRequest(**request), timeout=20)]


async def test_parts_come_in_order_and_go_on_where_the_caller_stands(tmp_path: Path) -> None:
    async with single(tmp_path) as (_, client):
        await client.publish(b"1")
        first = await parts(client.cluster)
        kinds = [part.WhichOneof("part") for part in first]
        assert kinds[0] == "begin"
        assert kinds[-1] == "end"
        assert list(dict.fromkeys(kinds)) == ["begin", "log", "tables", "end"]
        end = first[-1].end
        assert end.tables
        assert [part.end_offset for part in end.partitions if part.topic == "t"] == [1]

        await client.publish(b"2")
        last = [row for part in first for row in part.log.rows][-1]
        mark = cluster_pb2.LogMark(index=last.index, crc32c=int.from_bytes(last.row[:4], "big"))
        second = await parts(client.cluster, after_index=end.index, copied=[mark])
        assert [part.WhichOneof("part") for part in second] == ["begin", "log", "end"]
        assert second[1].log.rows[0].index == end.index + 1
        assert second[-1].end.follows

        mark.crc32c ^= 1
        for request in ({"after_index": end.index, "copied": [mark]}, {"after_index": 1 << 40}):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await parts(client.cluster, **request)
            assert error_of(refused.value)[1] == "FAILED_PRECONDITION"


async def test_a_broker_serves_few_backups_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup, "_MAX_CALLS", 0)
    async with single(tmp_path) as (_, client):
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await parts(client.cluster)
        assert error_of(refused.value)[1] == "OVERLOADED"


async def test_a_stalled_reader_loses_its_transaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "_STALLED_S", 0.0)
    async with single(tmp_path) as (broker, client):
        await client.publish(b"1")
        state = backup._State(broker.store, SystemClock(), 0, True, True)
        assert await asyncio.to_thread(state.next) is not None
        with state.watched():
            async with asyncio.timeout(10):
                await eventually(lambda: state._over, interval=0)
        with pytest.raises(UnavailableError, match="nobody has read"):
            state.next()
