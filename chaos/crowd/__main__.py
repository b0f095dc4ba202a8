"""``python -m holdfast.chaos.crowd PLAN``: a plan as JSON.

Prints ``ready`` when all clients are connected, begins with the next line of its input, and prints the report
as JSON.
"""

from __future__ import annotations

import asyncio
import gc
import os
import sys
from contextlib import AsyncExitStack

import msgspec
import uvloop

from holdfast.chaos.crowd.clients import Crowd
from holdfast.chaos.crowd.plan import Plan
from holdfast.rpc.node.descriptors import raise_limit

#: The drill measures how long brokers take: it must not wait for the crowds on its own processor.
_NICE = 10


async def main(plan: Plan) -> None:
    """Connect all clients, say so, and publish once it is told to."""
    async with AsyncExitStack() as stack:
        crowd = Crowd(plan)
        await crowd.gather(stack)
        print("ready", flush=True)
        if not await asyncio.to_thread(sys.stdin.readline):
            return  # whoever started it has ended
        report = await crowd.run()
        sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
        sys.stdout.flush()


if __name__ == "__main__":
    os.nice(_NICE)
    # A crowd stands for many processes: a collection of all its garbage would stop them together.
    gc.set_threshold(20_000, 5, 1_000)
    raise_limit()  # each client has a connection to each broker
    uvloop.run(main(msgspec.json.decode(sys.argv[1], type=Plan)))
