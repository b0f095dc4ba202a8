"""The source of released commits, to run brokers of theirs beside those of the working tree.

It comes from the repository's own history and is unpacked once, into ``.cache/released``.
"""

from __future__ import annotations

import io
import os
import subprocess
import tarfile
import tempfile
import tomllib
from pathlib import Path

#: The last release. Its programs, clients and brokers keep working beside those of this checkout.
LAST_RELEASE = "61517818"
#: The newest release whose brokers are refused as peers.
RELEASE_1_3 = "66a49ea1"
#: The newest feature level of every release, from the oldest release on. Of those before the last one, only
#: the data keeps working, so tests run them to write that data.
LEVEL_OF = {
    "d3debdc": 1,  # 0.1
    "da7ed9b": 2,  # 0.2
    "644e557": 3,  # 0.3
    "486508cd": 4,  # 0.4
    "9168d8a7": 5,  # 0.5
    "3838263c": 6,  # 0.6
    "7b39e066": 7,  # 0.7
    "c0dd8219": 8,  # 0.8
    "89f10962": 9,  # 0.9
    "cd2dda07": 9,  # 1.0
    "8282c00b": 10,  # 1.1
    "8cd7f031": 11,  # 1.2
    RELEASE_1_3: 11,
    LAST_RELEASE: 11,
}
#: For each released feature level, the last release whose newest level it is.
OF_LEVEL = {level: commit for commit, level in LEVEL_OF.items()}

_ROOT = Path(__file__).resolve().parents[1]


class MissingReleaseError(Exception):
    """This checkout lacks the history that a released commit comes from."""


def source(commit: str) -> Path:
    """The folder that holds the tree of ``commit``; safe to call from several processes at once.

    Raises:
        MissingReleaseError: the commit is not in this checkout, or this is no checkout.
    """
    full = _git("rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}").decode().strip()
    folder = _ROOT / ".cache" / "released" / full
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        archive = _git("archive", full)
        with tempfile.TemporaryDirectory(dir=folder.parent) as parts:
            whole = Path(parts, "tree")
            with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
                tar.extractall(whole, filter="tar")
            _write_metadata(whole)
            try:
                whole.rename(folder)
            except OSError:
                if not folder.exists():  # else another process was faster
                    raise
    return folder


def environment(tree: Path) -> dict[str, str]:
    """Variables that make a Python process import ``holdfast`` from ``tree``, and all else from this venv."""
    # Without the safe path, `python -m` looks into the current folder first: into the working tree, maybe.
    return {"PYTHONPATH": str(tree), "PYTHONSAFEPATH": "1"}


def _write_metadata(tree: Path) -> None:
    """Let the tree report its own version, instead of the one that is installed in this venv."""
    version = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["version"]
    folder = tree / f"holdfast-{version}.dist-info"
    folder.mkdir()
    (folder / "METADATA").write_text(f"Metadata-Version: 2.1\nName: holdfast\nVersion: {version}\n")


def _git(*arguments: str) -> bytes:
    # A hook that runs tests has these set, for a repository that need not be ours.
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    try:
        done = subprocess.run(
            ["git", "-C", str(_ROOT), *arguments], env=env, capture_output=True, check=False
        )
    except FileNotFoundError as error:
        raise MissingReleaseError(f"git {' '.join(arguments)} failed: git is not installed") from error
    if done.returncode:
        why = done.stderr.decode(errors="replace").strip() or "a checkout with its whole history is needed"
        raise MissingReleaseError(f"git {' '.join(arguments)} failed: {why}")
    return done.stdout
