"""The rows of one key drain over a link that cannot carry their whole request within ``delivery_timeout``."""

import asyncio
import sqlite3
from unittest.mock import Mock

from holdfast.outbox import Relay, SqliteOutbox
from tests.client.test_slow_link import scene  # noqa: F401  (a fixture)


async def at_once(_executor, function, *arguments):
    return function(*arguments)


def test_a_keys_requests_shrink_on_a_slow_link_and_grow_on_a_fast_one(scene):  # noqa: F811
    values, sizes = [b"%4000d" % number for number in range(400)], scene.watch_requests()
    outbox, database = SqliteOutbox(), sqlite3.connect(":memory:")
    outbox.create(database)
    outbox.put_many(database, "t", values, ["k"] * len(values))

    async def story(bus):
        asyncio.get_running_loop().run_in_executor = at_once
        relay = Relay(bus, outbox, lambda: database, poll=0.5, strict_order=True)
        async with relay._running(Mock()):
            for count in (30, len(values)):
                while relay.published < count:
                    await asyncio.sleep(1)
                scene.set_link(1000)
        return [record.value async for record in bus.replay("t")]

    assert scene.play(story, mbit=0.1) == values
    assert min(sizes) < 33_000
    assert max(sizes[-3:]) > 400_000
