"""This release opens the first one's store. The last one opens this one's, until the feature level rises."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.chaos import released
from holdfast.cluster.levels import FIRST, LATEST, mark_store
from holdfast.storage.identity import open_store

from . import stored_rows

MIB = stored_rows.MIB


def run(folder: Path, value: str = "", *, tree: Path | None = None) -> str:
    """What a program finds after it has written; ``tree``: the source of its release, else this one's."""
    env = os.environ | (released.environment(tree) if tree else {})
    done = subprocess.run(
        [sys.executable, stored_rows.__file__, str(folder), *([value] if value else [])],
        env=env,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.stdout or done.stderr


def test_a_store_of_the_first_release_opens_with_its_write_ahead_log(tmp_path: Path) -> None:
    written = run(tmp_path, "a", tree=released.source(released.OF_LEVEL[FIRST]))
    assert written.count("\n") > 5
    assert run(tmp_path) == written


def test_a_store_goes_from_release_to_release_and_back(released_tree: Path, tmp_path: Path) -> None:
    written = run(tmp_path, "a", tree=released_tree)
    assert written.count("\n") > 5
    assert run(tmp_path) == written
    written = run(tmp_path, "b")
    assert run(tmp_path, tree=released_tree) == written
    written = run(tmp_path, "c", tree=released_tree)
    assert run(tmp_path) == written


@pytest.mark.parametrize("committed", [True, False])
def test_the_last_release_refuses_a_store_of_a_later_level(
    released_tree: Path, tmp_path: Path, committed: bool
) -> None:
    written = run(tmp_path, "a", tree=released_tree)
    for level, answer in ((LATEST, "start it with Holdfast 2.0.0 or later"), (FIRST, written)):
        store = open_store(tmp_path, "c", "n1", 64 * MIB, map_size=64 * MIB)
        mark_store(store.writer(), level)
        if committed:
            store.commit()
        else:
            store.persist()
        store.close()
        assert answer in run(tmp_path, tree=released_tree)
