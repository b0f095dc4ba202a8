"""Plants bugs in the hand-over of a leader whose disk is slow."""

from __future__ import annotations

from functools import partial

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.raft.slow_disk import SlowDisk
from holdfast.cluster.raft.state import RaftState

PLANTED = (
    Planted(
        "slow_disk_ignored",
        "a leader keeps leading with a slow disk",
        partial(replaced, SlowDisk, "check", lambda *_: None),
    ),
    Planted(
        "rest_unheard",
        "each leader with a slow disk hands over, however recently its predecessor did",
        partial(replaced, RaftState, "hear_rest", lambda *_: None),
    ),
)
