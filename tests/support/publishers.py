"""Stands in for the client of a relay that runs by the real clock."""

import asyncio

from holdfast import Ack, ClientOptions


class Accepting:
    """Acknowledges each record at once."""

    options = ClientOptions()

    def publish(self, topic, *_, **__):
        future = asyncio.get_running_loop().create_future()
        future.set_result(Ack(topic, 0, 0))
        return future
