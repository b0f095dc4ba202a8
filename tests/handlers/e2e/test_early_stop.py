"""A stop reaches a run whose task has not begun, and does not reach a later run."""

import asyncio

import holdfast


async def test_a_stop_right_after_the_task_was_created_ends_only_that_run(endpoint):
    handled = []
    async with holdfast.connect(endpoint) as bus:
        await bus.create_topic("early-stop")

        @bus.subscriber("early-stop", group="early-stop")
        async def handle(text: str):
            handled.append(text)
            bus.stop()

        running = asyncio.create_task(bus.run())
        bus.stop()
        await running
        await bus.publish("early-stop", "a")
        bus.stop()
        await bus.run()
    assert handled == ["a"]
