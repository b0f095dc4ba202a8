"""Measures how far the standbys are behind their leader, in seconds and in bytes."""

from __future__ import annotations

from bisect import bisect_right
from typing import NamedTuple

from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState
from holdfast.cluster.results import StandbyLag

#: The meter thins out its samples of the log's size when it has this many. It keeps fewer old than new ones.
_MAX_SAMPLES = 4096
_SHARE_OF_AGE = 0.02


class _Sample(NamedTuple):
    """Records when the log grew beyond an index, and how many bytes had been appended by then."""

    last_index: int
    appended_bytes: int
    at: float


class LagMeter:
    """Notes the growth of a leader's log. It reads no entry, so it also works after the log was trimmed."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        self._term = 0
        self._end = (0, 0)
        #: Other threads read this list, so it only grows or is replaced as a whole.
        self._samples: list[_Sample] = []

    def tick(self, now: float) -> None:
        """Note what the leader has appended since the last call."""
        if not self._roster.configuration.active_site:
            return
        core = self._core
        end = core.journal.last_index, core.journal.appended_bytes
        if self._term != core.term:
            self._samples, self._term = [_Sample(*end, now)], core.term
        elif end != self._end:
            self._samples.append(_Sample(*self._end, now))
            if len(self._samples) >= _MAX_SAMPLES:
                self._thin_out(now)
        self._end = end

    def read(self, peer: Follower) -> StandbyLag | None:
        """Return a peer's lag if it is a standby and this node leads; from any thread."""
        core, samples = self._core, self._samples
        if not core.leading or self._term != core.term or not samples:
            return None
        if not self._roster.configuration.is_standby(peer.node_id):
            return None
        confirmed = core.confirmed_index(peer) or 0
        if confirmed >= self._end[0]:
            return StandbyLag(0.0, 0)
        sample = _sample_at(samples, confirmed)
        seconds = max(0.0, core.clock.monotonic() - sample.at)
        return StandbyLag(seconds, self._end[1] - sample.appended_bytes, confirmed < sample.last_index)

    def _thin_out(self, now: float) -> None:
        core, samples = self._core, self._samples
        in_use = {_sample_at(samples, core.confirmed_index(peer) or 0) for peer in core.followers.values()}
        kept = samples[:1]
        for sample in samples[1:]:
            if sample in in_use or sample.at - kept[-1].at > _SHARE_OF_AGE * (now - sample.at):
                kept.append(sample)
        self._samples = kept


def _sample_at(samples: list[_Sample], index: int) -> _Sample:
    """Return the newest sample at or below an index, or else the first sample."""
    return samples[max(0, bisect_right(samples, index, key=lambda sample: sample.last_index) - 1)]
