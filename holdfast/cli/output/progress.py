"""Shows a progress bar for work that takes a while."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Self

from holdfast.text.plain_text import plain

if TYPE_CHECKING:
    from rich.progress import Progress

#: Work shorter than this many seconds gets no progress bar.
_PATIENCE = 0.5
#: A line of progress stays for at least this many seconds.
_REST_SECONDS = 0.2


class ProgressBar:
    """Shows a progress bar on standard error, if that is a terminal and the work takes a while.

    Args:
        name: the bar's label. An empty name hides the bar.
        at_once: show the bar from the first update on, because the next update may take long.
    """

    def __init__(self, name: str, *, at_once: bool = False) -> None:
        self._name = name
        self._started = time.monotonic()
        self._patience = 0.0 if at_once else _PATIENCE
        self._wanted = bool(name) and sys.stderr.isatty()
        self._progress: Progress | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._progress is not None:
            self._progress.stop()

    def update(self, done: int, total: int | None, records: int | None = None) -> None:
        """Show that ``done`` of ``total`` units are finished, and how many records they held, if given."""
        seconds = time.monotonic() - self._started
        if not self._wanted or seconds < self._patience:
            return
        if self._progress is None:
            self._progress = _make_bar(self._name)
        counted = f"{records:,} records, {records / seconds:,.0f}/s" if records and seconds else ""
        self._progress.update(self._progress.task_ids[0], completed=done, total=total, counted=counted)
        self._progress.start()


class ProgressLine:
    """Shows a count whose total is unknown on one line of standard error, if that is a terminal.

    Args:
        describe: returns the line for a count.
    """

    def __init__(self, describe: Callable[[int], str], *, hidden: bool = False) -> None:
        self._describe = describe
        self._wanted = not hidden and sys.stderr.isatty()
        self._next = 0.0
        self.count = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def update(self, count: int) -> None:
        """Show a new count, at most five times a second."""
        self.count = count
        if self._wanted and time.monotonic() >= self._next:
            self._next = time.monotonic() + _REST_SECONDS
            print(f"\r\x1b[K{self._describe(count)}", end="", file=sys.stderr, flush=True)

    def clear(self) -> None:
        """Erase the line."""
        if self._next:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)


def _make_bar(name: str) -> Progress:
    from rich.console import Console
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

    progress = Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TaskProgressColumn(),
        TextColumn("{task.fields[counted]}"),
        TimeRemainingColumn(),
        console=Console(stderr=True),
        transient=True,
        # Rich would otherwise send the command's output to standard error while the bar is shown.
        redirect_stdout=False,
    )
    progress.add_task(plain(name), total=None, counted="")
    return progress
