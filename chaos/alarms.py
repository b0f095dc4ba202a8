"""Finds the alarms about differing states in the logs of real brokers.

No drill and no soak makes a broker write other rows than its peers, so each such alarm is a fault. A log also
shows the alarm of a broker that has since been restarted, emptied or removed, which its status does not.
"""

from __future__ import annotations

import glob
from collections.abc import Iterator
from pathlib import Path

_PHRASES = ("differs from that of a majority of the voters", "no majority of the voters agrees")


def find_alarms(directory: Path) -> Iterator[str]:
    """Yield the first alarm in each broker's log under ``directory``, in any of the clusters there."""
    # Unlike Path.glob, this skips a folder that cannot be read, such as a disk that a drill has broken.
    for name in sorted(glob.glob("**/n[0-9]*.log", root_dir=directory, recursive=True)):
        with (directory / name).open(errors="replace") as log:
            for line in log:
                if any(phrase in line for phrase in _PHRASES):
                    yield f"{name}: {line.strip()}"
                    break
