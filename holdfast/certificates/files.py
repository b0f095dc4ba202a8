"""Writes certificates and keys atomically. Only its owner can read a key."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from holdfast.common.flushing import flush_file
from holdfast.common.ownership import inherit_owner
from holdfast.errors import FailedPreconditionError

#: These file names match those in the secrets of cert-manager and Kubernetes.
CA, CERT, KEY = "ca.crt", "tls.crt", "tls.key"
_PUBLIC, _SECRET = 0o644, 0o600


def make_folder(folder: Path, contents: Mapping[str, bytes]) -> Path:
    """Make a folder with these files, all or none.

    Raises:
        FailedPreconditionError: it is there, and not empty.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    staged = Path(tempfile.mkdtemp(prefix=".new-", dir=folder.parent))
    inherit_owner(staged)
    try:
        for name, content in contents.items():
            _write(staged / name, content)
            inherit_owner(staged / name, within=folder.parent)
        staged.chmod(0o755)
        move_folder(staged, folder)
    finally:
        shutil.rmtree(staged, ignore_errors=True)
    return folder


def move_folder(staged: Path, folder: Path) -> None:
    """Give a folder its name.

    Raises:
        FailedPreconditionError: one of this name is there, and not empty.
    """
    try:
        if sys.platform == "win32" and folder.is_dir():
            folder.rmdir()  # Windows does not rename onto an empty folder.
        staged.rename(folder)  # This fails if the folder has files.
    except OSError as error:
        if not folder.exists():
            raise
        raise FailedPreconditionError(f"{folder} already exists and was not changed") from error


def replace(file: Path, content: bytes) -> None:
    """Change a file at once; it keeps its owner and its mode."""
    before = file.stat()
    staged = file.with_name(f".{file.name}.new")
    staged.unlink(missing_ok=True)
    try:
        _write(staged, content, like=before)
        staged.replace(file)
    finally:
        staged.unlink(missing_ok=True)


def _write(file: Path, content: bytes, like: os.stat_result | None = None) -> None:
    """Create a file, with the owner and the mode of `like` if that is given."""
    mode = _SECRET if file.suffix == ".key" or b"PRIVATE KEY" in content else _PUBLIC
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
        if like is not None and sys.platform != "win32":
            # Use the descriptor and not the path, which the folder's owner could replace with a link.
            with suppress(PermissionError):  # Only root may give a file away.
                os.chown(out.fileno(), like.st_uid, like.st_gid)
            os.chmod(out.fileno(), like.st_mode & 0o777)
        out.write(content)
        out.flush()
        flush_file(out.fileno())
