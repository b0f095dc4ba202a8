"""Planted bugs of brokers that run on copies of disks, or meet such brokers, and of their readers."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.client.transport.replay_watch import ReplayWatch
from holdfast.cluster.raft.membership.moves import Moves
from holdfast.cluster.raft.membership.newcomers import Newcomers

PLANTED = (
    Planted(
        "copy_displaces",
        "the process that has started more often gets a broker's place",
        partial(replaced, Newcomers, "refusal", lambda *_: None),
    ),
    Planted(
        "copy_races",
        "after a broken link, the first process that connects gets a broker's place",
        partial(replaced, Newcomers, "may_return", lambda *_: False),
    ),
    Planted(
        "copy_dials_log",
        "a copy dials the addresses in its log, whatever its settings say",
        partial(replaced, Moves, "locate", lambda _, configuration: configuration),
    ),
    Planted(
        "replay_unwatched",
        "a following replay stays with a broker that is cut off or frozen",
        partial(replaced, ReplayWatch, "watching", lambda *_: nullcontext()),
    ),
)
