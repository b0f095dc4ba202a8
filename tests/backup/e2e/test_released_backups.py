"""Backups that earlier releases have taken can be pruned, and are still restored whole afterwards."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from holdfast import backup
from holdfast.chaos import released
from tests.backup.e2e.kept_backups import LEVELS, KeptBackup


def prune(kept: KeptBackup) -> int:
    """Remove the first of the three points, and return the index of the last."""
    assert backup.prune(kept.place, keep=0).points == 1
    assert backup.verify(kept.place).problems == ()
    return backup.points(kept.place)[-1].index


@pytest.mark.parametrize("level", LEVELS)
async def test_a_released_backup_is_restored_after_a_pruning(tmp_path, level):
    kept = KeptBackup(level, tmp_path)
    index = prune(kept)
    backup.restore(kept.place, tmp_path / "data")
    await kept.check(tmp_path / "data", index)


@pytest.mark.usefixtures("released_tree")
async def test_after_a_rollback_the_last_release_restores_its_pruned_backup(tmp_path):
    kept = KeptBackup(released.LEVEL_OF[released.LAST_RELEASE], tmp_path)
    index = prune(kept)
    subprocess.run(
        [sys.executable, "-m", "holdfast.cli", "restore", kept.place, "--data-dir", tmp_path / "data"],
        env=os.environ | released.environment(released.source(released.LAST_RELEASE)),
        check=True,
    )
    await kept.check(tmp_path / "data", index)
