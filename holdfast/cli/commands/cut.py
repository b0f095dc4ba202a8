"""Defines ``holdfast cut``, which names the current moment in all topics."""

from __future__ import annotations

from holdfast.cli.framework.command import Session, command
from holdfast.cli.output.results import Result


@command()
def cut(session: Session) -> Result:
    """Print a cut, which names the current moment in all topics.

    Other commands accept a cut for --from, --to and --start.
    """
    now = session.call(lambda bus: bus.cut(timeout=session.timeout))
    return Result({"cut": str(now), "history": now.history, "index": now.index}, str(now))
