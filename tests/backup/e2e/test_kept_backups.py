"""A backup of every released feature level is restored whole; ``scripts/keep_backup.py`` made them."""

from __future__ import annotations

import pytest

from holdfast import backup
from holdfast.chaos import released
from holdfast.common.feature_levels import TIMED_KEYS
from holdfast.errors import StorageError
from tests.backup.e2e.kept_backups import LEVELS, KeptBackup


def test_every_released_level_has_a_kept_backup():
    assert set(released.OF_LEVEL) <= set(LEVELS), "save one with scripts/keep_backup.py"


@pytest.mark.parametrize("level", LEVELS)
async def test_a_kept_backup_is_restored_to_each_point(level, tmp_path):
    kept = KeptBackup(level, tmp_path)
    assert backup.verify(kept.place).problems == ()
    points = backup.points(kept.place)
    assert [len(kept.records(point.index)) for point in points] == [8, 16, 24]
    for point in points:
        restored = backup.restore(kept.place, tmp_path / str(point.index), index=point.index)
        assert (restored.checked, restored.records) == (point.index, len(kept.records(point.index)))
    await kept.check(tmp_path / str(points[-1].index), points[-1].index)


@pytest.mark.parametrize("level", LEVELS)
async def test_a_kept_backup_is_restored_to_an_entry_between_two_points(level, tmp_path):
    kept = KeptBackup(level, tmp_path)
    restored = backup.restore(kept.place, tmp_path / "data", index=kept.late_index)
    assert restored.checked < restored.index
    await kept.check(tmp_path / "data", kept.late_index)


@pytest.mark.parametrize("level", [level for level in LEVELS if level < TIMED_KEYS.level])
def test_an_old_backup_needs_the_rules_of_its_own_level(level, tmp_path, monkeypatch):
    """Show that the tests above would notice if the state machine lost its rules for old levels."""
    kept = KeptBackup(level, tmp_path)
    monkeypatch.setattr("holdfast.cluster.state.machine.applied_level", lambda _: TIMED_KEYS.level)
    with pytest.raises(StorageError, match="is not what the cluster had"):
        backup.restore(kept.place, tmp_path / "last")
    # Between two points, a restore has no digests to compare with.
    restored = backup.restore(kept.place, tmp_path / "between", index=kept.late_index)
    assert restored.records < len(kept.records(kept.late_index))
