"""Runs ``holdfast topic compact`` with a progress bar."""

from __future__ import annotations

import holdfast
from holdfast.cli.output.progress import ProgressBar


async def compact(bus: holdfast.Client, topic: str, timeout: float) -> holdfast.CompactionProgress:
    """Run one pass, show its progress on a terminal, and return its last report.

    Args:
        timeout: for the first answer of the cluster; the pass itself may take any time.
    """
    await bus.topic(topic, timeout=timeout)
    last = holdfast.CompactionProgress(0, 0, 0, 0)
    with ProgressBar("compacting") as bar:

        def show(progress: holdfast.CompactionProgress) -> None:
            nonlocal last
            last = progress
            bar.update(progress.done, progress.total)

        await bus.compact_topic(topic, on_progress=show)
    return last
