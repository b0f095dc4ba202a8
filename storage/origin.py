"""Tells a data directory from a copy of its files, so that a rehearsal cannot fence production.

The file ORIGIN holds its own inode number, which a rename keeps and a copy does not. A snapshot of a whole
disk keeps that number too, so only the peers can recognise one (``cluster/raft/membership/succession.py``).
"""

from __future__ import annotations

import logging
from pathlib import Path

from holdfast.common.ownership import inherit_owner
from holdfast.storage.directory_lock import LOCK_NAME, inode_of

logger = logging.getLogger(__name__)

_NAME = "ORIGIN"


def mark_original(data_dir: Path) -> None:
    """Mark a locked directory that has no mark yet. A copy stays a copy when a broker starts on it."""
    path = data_dir / _NAME
    try:
        with path.open("a") as file:
            if not file.tell():
                inherit_owner(path, sibling=LOCK_NAME)
                file.write(" ".join(inode_of(file.fileno())))
    except OSError as error:
        # A broker with a full disk must still start.
        logger.warning("cannot write %s, by which a promotion recognises a copy: %s", path, error)


def is_copy(data_dir: Path) -> bool:
    """Tell whether the directory's mark was copied from another directory."""
    try:
        with (data_dir / _NAME).open(errors="replace") as file:
            return file.read().split() not in ([], inode_of(file.fileno()))
    except FileNotFoundError:
        return False
