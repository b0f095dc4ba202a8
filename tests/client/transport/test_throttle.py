"""A throttle delays tasks, and never stops them."""

import asyncio

from holdfast.client.transport.throttle import Throttle


async def test_a_task_proceeds_after_its_timeout_and_frees_no_slot():
    throttle = Throttle(1)

    async def work(patience):
        async with throttle.slot(patience):
            pass

    async with throttle.slot(60):
        patient = asyncio.create_task(work(60))
        await work(0)
        await work(0)
        assert not patient.done()
    await patient
