"""Prints a table and its changes, for ``holdfast table``."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack

import holdfast
from holdfast.cli.actions.reading import say_waiting
from holdfast.cli.framework.arguments import original_bytes
from holdfast.cli.output.printing import to_json
from holdfast.cli.output.progress import ProgressBar
from holdfast.cli.output.results import wants_json
from holdfast.common.tasks import cancel
from holdfast.errors import FailedPreconditionError
from holdfast.text.plain_text import readable
from holdfast.text.record_json import text_or_base64

_REDRAW_SECONDS = 0.1


async def print_table_of(bus: holdfast.Client, topic: str, key: str | None, *, follow: bool) -> None:
    """Print the rows of a topic's table, or the row of one key, and then the changes if ``follow`` is set.

    Raises:
        FailedPreconditionError: the key has no value, and ``follow`` is not set.
    """
    table = bus.table(topic)
    async with AsyncExitStack() as stack:
        showing = asyncio.create_task(_show_progress(table))
        try:
            await stack.enter_async_context(table)
        finally:
            await cancel([showing])
        # Do not await between this call and printing the rows, or an update could be missed or shown twice.
        changes = table.changes()
        if key is not None and key not in table and not follow:
            raise FailedPreconditionError(f"key {key!r} has no value in topic {topic!r}")
        for name in sorted(table) if key is None else {key} & table.keys():
            _print_row(name, table[name])
        if follow:
            say_waiting()
            sys.stdout.flush()
            async for name, value in changes:
                if key in (None, name):
                    _print_row(name, value)
                    sys.stdout.flush()


async def _show_progress(table: holdfast.Table[bytes]) -> None:
    with ProgressBar(table.topic) as bar:
        while True:
            await asyncio.sleep(_REDRAW_SECONDS)
            bar.update(*table.progress)


def _print_row(key: str, value: bytes | None) -> None:
    stored = original_bytes(key)
    if wants_json():
        line = to_json(text_or_base64("key", stored) | text_or_base64("value", value))
    else:
        line = readable(stored) if value is None else f"{readable(stored)}\t{readable(value)}"
    sys.stdout.write(line + "\n")
