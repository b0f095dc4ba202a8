"""Keeps a directory usable for its owner when root writes into it, as with ``sudo``; a leaf module."""

from __future__ import annotations

import logging
import os
import sys
from pathlib import Path

logger = logging.getLogger(__name__)


def inherit_owner(path: Path, *, sibling: str = ".") -> None:
    """Give a file or folder that root has created to the user and group of the folder that holds it.

    Call this before the file is filled, so that an interrupted command leaves nothing that belongs to root.

    Args:
        sibling: take the owner of this entry of the folder instead.
    """
    if sys.platform == "win32" or os.geteuid() != 0:
        return
    try:
        # With one descriptor and no links followed, the owner cannot redirect the change to another folder.
        folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            owner, created = os.lstat(sibling, dir_fd=folder), os.lstat(path.name, dir_fd=folder)
            if created.st_uid == 0 and owner.st_uid != 0:
                os.chown(path.name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)
        finally:
            os.close(folder)
    except OSError as error:
        # In a container or on a network file system, root may lack the right to change owners.
        logger.warning("%s belongs to root, because its owner cannot be changed: %s", path, error.strerror)
