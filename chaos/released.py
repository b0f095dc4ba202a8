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

# Of the earlier releases, only the data keeps working. Tests run them to write that data.
#: Release 0.1.
FIRST_RELEASE = "d3debdc"
#: The last commit whose newest feature level is 2.
SECOND_LEVEL = "da7ed9b"
#: Release 0.3.
THIRD_LEVEL = "644e557"
#: Release 0.4.
FOURTH_LEVEL = "486508cd"
#: Release 0.5.
FIFTH_LEVEL = "9168d8a7"
#: Release 0.6.
SIXTH_LEVEL = "3838263c"
#: Release 0.7.
SEVENTH_LEVEL = "7b39e066"
#: Release 0.8.
EIGHTH_LEVEL = "c0dd8219"
#: Release 0.9.
NINTH_LEVEL = "89f10962"
#: Release 1.0, whose newest feature level is 9 too.
FIRST_STABLE = "cd2dda07"
#: Release 1.1.
TENTH_LEVEL = "8282c00b"
#: Release 1.2.
ELEVENTH_LEVEL = "8cd7f031"
#: Release 1.3, whose newest feature level is 11 too.
RELEASE_1_3 = "66a49ea1"
#: For each released feature level, the last release whose newest level it is.
OF_LEVEL = {
    1: FIRST_RELEASE,
    2: SECOND_LEVEL,
    3: THIRD_LEVEL,
    4: FOURTH_LEVEL,
    5: FIFTH_LEVEL,
    6: SIXTH_LEVEL,
    7: SEVENTH_LEVEL,
    8: EIGHTH_LEVEL,
    9: FIRST_STABLE,
    10: TENTH_LEVEL,
    11: LAST_RELEASE,
}
#: The newest feature level of every release, in the order of the levels.
LEVEL_OF = {
    commit: level
    for level, commit in sorted(
        [*OF_LEVEL.items(), (9, NINTH_LEVEL), (11, ELEVENTH_LEVEL), (11, RELEASE_1_3)]
    )
}

_ROOT = Path(__file__).resolve().parents[1]


class MissingReleaseError(Exception):
    """This checkout lacks the history that a released commit comes from."""


def source(commit: str = FIRST_RELEASE) -> Path:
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
