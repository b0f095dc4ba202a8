"""The calls about timers and routes take a timedelta as their timeout."""

from datetime import timedelta

import holdfast
from holdfast.testing import TestBus


async def test_a_timeout_may_be_a_timedelta():
    bus, patience = holdfast.connect("nowhere:7450"), timedelta(seconds=20)
    async with TestBus(bus), bus:
        for topic in ("mail", "copies"):
            await bus.create_topic(topic)
        await bus.publish_later("mail", b"later", delay=60, name="one", timeout=patience)
        assert await bus.cancel_delayed("mail", "one", timeout=patience)
        assert await bus.schedules(timeout=patience) == []
        await bus.set_route("copy", "mail", to="copies", timeout=patience)
        assert (await bus.wait_for_route("copy", timeout=patience)).lag == 0
