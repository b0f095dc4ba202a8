"""Names an unknown group for the commands that only select by it, and so cannot refuse it."""

from __future__ import annotations

from contextlib import suppress

import holdfast
from holdfast.cli.output.printing import note
from holdfast.errors import HoldfastError, UnknownGroupError


async def note_unknown_group(bus: holdfast.Client, name: str | None) -> None:
    """Say that a group does not exist, because its name may be misspelt."""
    if name:
        # Ignore errors, because this lookup may need a grant that the command itself does not need.
        with suppress(HoldfastError):
            try:
                await bus.group(name)
            except UnknownGroupError:
                note(f"there is no group {name!r}; see: holdfast group list")
