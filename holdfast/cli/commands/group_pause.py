"""Defines ``holdfast group pause`` and ``resume``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.options import Group
from holdfast.cli.framework.times import parse_seconds
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Note, Result
from holdfast.text import shell
from holdfast.text.pauses import WAIT_SECONDS, in_flight_in_words, paused_since, silence_in_words

if TYPE_CHECKING:
    from holdfast import Client

_CALL_SECONDS = 10.0


@command(timeout=None)
def pause(
    session: Session,
    name: Group,
    wait: Annotated[bool, typer.Option("--wait", help="Wait until no record is in flight.")] = False,
    *,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout",
            parser=parse_seconds,
            metavar="DURATION",
            help="Fail after this long. Default: 10s, or 5m with --wait.",
        ),
    ] = None,
) -> Result:
    """Stop delivering a group's records, until the group is resumed.

    Running calls finish, and workers stay connected. The pause survives deploys and elections. The command
    warns of retention and backlog limits, which still apply. If --wait times out, the group stays paused.

    Example: holdfast group pause billing --wait
    """
    import asyncio

    from holdfast.operations.pauses import pause_warnings

    async def work(bus: Client) -> Result:
        seconds = timeout or _CALL_SECONDS
        group = await bus.pause_group(name, timeout=seconds)
        warnings = await pause_warnings(bus, group, seconds)
        for warning in warnings:
            note(f"warning: {warning}")
        in_flight = await bus.records_in_flight(name, timeout=seconds)
        if wait:
            if in_flight:
                note(f"{name} is paused; waiting, because {in_flight_in_words(in_flight)}")
            # A second `pause_group` would undo a resume that somebody has made since the first.
            deadline = asyncio.get_running_loop().time() + (timeout or WAIT_SECONDS)
            if silent := await bus._wait_for_calls(name, deadline):
                warnings = [*warnings, silence_in_words(silent)]
                note(f"warning: {warnings[-1]}")
            in_flight = 0
        assert group.paused_at is not None
        waiting = Note(f"to wait for running calls: {shell.command('group pause', name, wait=True)}")
        return Result(
            {"group": name, "paused_at": group.paused_at, "in_flight": in_flight, "warnings": warnings},
            f"{name}: {paused_since(group.paused_at)}; {in_flight_in_words(in_flight)}",
            None if in_flight == 0 else waiting,
            Note(f"to resume the group: {shell.command('group resume', name)}"),
        )

    return session.call(work)


@command()
def resume(session: Session, name: Group) -> Result:
    """Let a paused group continue.

    All retries that became due during the pause are due at once. If the group is not paused, but waits
    because a deploy has dropped its filter, this gives that deploy up: the filter skips records again.
    """

    async def work(bus: Client) -> Result:
        was_paused = (await bus.group(name, timeout=session.timeout)).paused_at is not None
        text = f"resumed {name}" if was_paused else f"{name} was not paused"
        found = None if was_paused else await bus.diagnose_group(name, timeout=session.timeout)
        if found is not None and found.bottleneck == "ending filter":
            text = f"the filter of {name} skips records again, as long as no worker drops it"
        await bus.resume_group(name, timeout=session.timeout)
        return Result({"group": name, "was_paused": was_paused}, text)

    return session.call(work)


async def note_pause(bus: Client, name: str, timeout: float | None) -> None:
    """Tell the user if the records that a command has made due must wait for a resume."""
    if paused_at := (await bus.group(name, timeout=timeout)).paused_at:
        resuming = shell.command("group resume", name)
        note(f"the group has been {paused_since(paused_at)}, so its records wait until you run: {resuming}")
