"""Hands suspects to the core of a runner."""

from __future__ import annotations

import asyncio

from holdfast.client.model.delivery import Delivery
from holdfast.client.model.verdict import RELEASE
from holdfast.errors import DeadlineExceededError

from .kit import FakeConnection, record


def suspect(offset):
    delivery = Delivery(None, None, offset)
    delivery.is_suspect = True
    return record(offset)._replace(subscription=delivery)


class Member(FakeConnection):
    """Confirms outcomes while ``answers`` is set, and delivers again what was released in a pause."""

    def __init__(self):
        super().__init__()
        self.answers = asyncio.Event()
        self.answers.set()
        self.times_out = False
        self.released = []

    def settle(self, record, verdict):
        if verdict is RELEASE and self.flow[-1:] == ["pause"]:
            self.released.append(record)
        else:
            super().settle(record, verdict)

    def resume(self, limit=None):
        super().resume(limit)
        self.deliver(*self.released)
        self.released.clear()

    async def settled(self, timeout=None):
        await self.answers.wait()
        if self.times_out:
            raise DeadlineExceededError("no answer")
