"""Plants bugs between the entries of operations that take several."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import group_ops, seek
from holdfast.common.feature_levels import Feature
from holdfast.rpc.features.retention import job
from holdfast.rpc.services.groups import service

#: No cluster reaches this feature, so the code keeps to its rules for older levels.
_NEVER = Feature(LATEST + 1, "nothing needs")


def _seek_clears_first() -> AbstractContextManager[None]:
    return replaced(seek, "SAVED_STATES", _NEVER)


def _deletion_clears_first() -> AbstractContextManager[None]:
    return replaced(group_ops, "SAVED_STATES", _NEVER)


def _position_apart() -> AbstractContextManager[None]:
    return replaced(service, "PLACED_GROUPS", _NEVER)


def _rewind_needs_caller() -> AbstractContextManager[None]:
    return replaced(job, "plan_rewind", lambda _: None)


PLANTED = (
    Planted("seek_clears_first", "a seek deletes acks and retries, and then moves", _seek_clears_first),
    Planted("deletion_clears_first", "a deleted group outlives its acks and retries", _deletion_clears_first),
    Planted("position_apart", "a new group gets its offsets an entry before its definition", _position_apart),
    Planted("rewind_needs_caller", "no leader finishes an interrupted rewind", _rewind_needs_caller),
)
