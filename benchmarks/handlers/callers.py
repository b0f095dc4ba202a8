"""Measures requests from many processes: ``python -m benchmarks.handlers.callers ADDRESSES ROW COUNT``.

Each process keeps a few requests waiting. The row "by-hand" shows what ``request`` saves: its callers match
the replies themselves, so each of them decodes all replies.
"""

from __future__ import annotations

import asyncio
import sys
import time
import uuid
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager

import msgspec

import holdfast
from benchmarks.handlers.rows import ROWS, Payment
from holdfast.common.tasks import cancel

#: Each process has this many requests waiting.
_WAITING = 4
_TIMEOUT_SECONDS = 60
_PATIENCE_SECONDS = 120

Ask = Callable[[Payment], Awaitable[Payment]]


async def measure_callers(addresses: Sequence[str], name: str, scale: float) -> float:
    """Return the requests a second of all callers, and print the processor time that each request cost."""
    row = ROWS[name]
    callers = min(row.callers, max(2, round(row.callers * scale)))
    count = max(_WAITING, round(row.records * scale / callers))
    command = [sys.executable, "-m", __name__, ",".join(addresses), name, str(count)]
    async with holdfast.connect(addresses) as bus, AsyncExitStack() as stack:
        await _subscribe(bus, name)
        stack.push_async_callback(cancel, [asyncio.create_task(bus.run(signals=False))])
        processes = []
        for _ in range(callers):
            processes.append(await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE))
            stack.push_async_callback(_end, processes[-1])
        async with asyncio.timeout(_PATIENCE_SECONDS):
            await asyncio.gather(*map(_read_seconds, processes))
            began = time.perf_counter()
            for process in processes:
                assert process.stdin is not None
                process.stdin.close()
            used = sum(await asyncio.gather(*map(_read_seconds, processes)))
        seconds = time.perf_counter() - began
    print(f"({used / callers / count * 1e6:,.0f} µs of the callers' time each) ", end="", file=sys.stderr)
    return callers * count / seconds


async def _subscribe(bus: holdfast.Client, topic: str) -> None:
    row = ROWS[topic]

    async def answer(payment: Payment) -> Payment:
        return payment

    async def answer_by_hand(payment: Payment, record: holdfast.Record) -> None:
        reply_to, request_id = record.header_text("reply-to"), record.header_text("request-id")
        if reply_to and request_id and reply_to.startswith(f"{topic}-replies"):
            await bus.publish(reply_to, payment, headers={"request-id": request_id})

    await bus.create_topic(topic, partitions=3)
    if not row.replies:
        await bus.create_topic(f"{topic}-replies")
    bus.subscriber(topic, group=topic, **row.options)(answer if row.replies else answer_by_hand)


async def _read_seconds(process: Process) -> float:
    assert process.stdout is not None
    if not (line := await process.stdout.readline()):
        raise RuntimeError("a caller has failed")
    return float(line)


async def _end(process: Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.wait()


@asynccontextmanager
async def _asking(bus: holdfast.Client, topic: str) -> AsyncIterator[Ask]:
    waiting: dict[str | None, asyncio.Future[bytes]] = {}
    ready = asyncio.Event()

    async def listen() -> None:
        batches = bus.replay_batches(f"{topic}-replies", start="latest", follow=True, on_caught_up=ready.set)
        async with aclosing(batches):
            async for batch in batches:
                for record in batch:
                    if (reply := waiting.pop(record.header_text("request-id"), None)) is not None:
                        reply.set_result(record.value)

    async def ask_by_hand(payment: Payment) -> Payment:
        request_id = str(uuid.uuid4())
        waiting[request_id] = reply = asyncio.get_running_loop().create_future()
        headers = {"reply-to": f"{topic}-replies", "request-id": request_id}
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            await bus.publish(topic, payment, key=payment.key, headers=headers)
            return msgspec.json.decode(await reply, type=Payment)

    if ROWS[topic].replies:
        yield lambda payment: bus.request(
            topic, payment, payment.key, reply=Payment, timeout=_TIMEOUT_SECONDS
        )
        return
    listening = asyncio.create_task(listen())
    await ready.wait()
    yield ask_by_hand
    await cancel([listening])


async def _call(addresses: str, topic: str, count: int) -> None:
    """Make one request, wait for the end of standard input, and then make ``count`` requests."""
    async with holdfast.connect(addresses) as bus, _asking(bus, topic) as ask:
        payments = (Payment(uuid.uuid4().hex, number) for number in range(count))

        async def ask_in_turn() -> None:
            for payment in payments:
                if await ask(payment) != payment:
                    raise RuntimeError(f"request {payment.number} has got another's reply")

        await ask(Payment("first", 0))
        print(0, flush=True)
        await asyncio.to_thread(sys.stdin.read)
        began = time.process_time()
        await asyncio.gather(*[ask_in_turn() for _ in range(_WAITING)])
        print(time.process_time() - began, flush=True)


if __name__ == "__main__":
    asyncio.run(_call(sys.argv[1], sys.argv[2], int(sys.argv[3])))
