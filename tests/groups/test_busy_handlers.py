"""Only the records of running calls count as busy handlers."""

import asyncio

import pytest

from holdfast import Record
from tests.groups.recall_kit import play


@pytest.mark.parametrize("batch", [None, 4])
def test_records_that_wait_behind_a_call_of_their_partition_keep_no_handler_busy(batch):
    async def story(scene):
        async def handle_batch(records: list[Record]):
            await scene.gate.wait()

        if batch:
            scene.handle = handle_batch
        await scene.start(concurrency=16, **({"batch": batch} if batch else {}))
        await asyncio.sleep(1)
        assert await scene.bus.records_in_flight("g") > 16
        assert (await scene.bus.diagnose_group("g")).busy == (batch or 1)

    play(story)
