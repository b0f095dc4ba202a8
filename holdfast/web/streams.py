"""Sends server-sent events, within the console's limit of open streams."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import aclosing

from fastapi import Request, Response
from fastapi.sse import format_sse_event
from starlette.types import Receive, Scope, Send

from holdfast.errors import HoldfastError, UnauthenticatedError
from holdfast.web.errors import describe
from holdfast.web.visitors import wait_for_sign_out

#: A keepalive is sent this often, because proxies close connections that are silent for about a minute.
_KEEPALIVE_SECONDS = 15.0


def event(data: str, *, name: str | None = None, event_id: str | None = None) -> bytes:
    """Return one server-sent event."""
    return format_sse_event(data_str=data, event=name, id=event_id)


class EventStream(Response):
    """Sends what a generator yields, until it ends, the caller leaves or signs out, or the console stops.

    A ``HoldfastError`` of the generator becomes a last event named ``error``, with the error as JSON.
    """

    media_type = "text/event-stream"

    def __init__(self, events: AsyncGenerator[bytes]) -> None:
        self._events = events
        self.status_code = 200
        self.background = None
        # The header tells nginx to pass each event on at once.
        self.init_headers({"X-Accel-Buffering": "no"})

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        state = scope["app"].state

        async def write(chunk: bytes) -> None:
            await send({"type": "http.response.body", "body": chunk, "more_body": True})

        async def write_error(error: HoldfastError) -> None:
            await write(event(json.dumps({"error": describe(error)}), name="error"))

        async def forward() -> None:
            try:
                async for chunk in self._events:
                    await write(chunk)
            except HoldfastError as error:
                await write_error(error)

        async def keep_alive() -> None:
            while True:
                await write(b": alive\n\n")
                await asyncio.sleep(_KEEPALIVE_SECONDS)

        async with aclosing(self._events):
            with state.streams.slot():
                await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
                if scope.get("headers_only"):
                    await send({"type": "http.response.body"})
                    return
                work = (keep_alive(), forward(), wait_for_disconnect(receive), state.stopping.wait())
                signed_out = asyncio.ensure_future(wait_for_sign_out(Request(scope)))
                tasks = [signed_out, *map(asyncio.ensure_future, work)]
                try:
                    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for task in tasks:
                        task.cancel()
                    await asyncio.wait(tasks)
                for task in done:
                    task.result()
                if signed_out in done:
                    await write_error(UnauthenticatedError("the session has ended; sign in again"))
                await send({"type": "http.response.body"})


async def wait_for_disconnect(receive: Receive) -> None:
    """Return when the caller has closed its connection."""
    while (await receive())["type"] != "http.disconnect":
        pass
