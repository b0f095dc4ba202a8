"""Compares the speed of the brokers' disks."""

from collections.abc import Iterator

from holdfast import ClusterHealth
from holdfast.operations.findings import Finding
from holdfast.text.rounding import duration
from holdfast.text.shell import command

_SLOW_FLUSH_SECONDS = 0.05
_SLOW_FLUSH_FACTOR = 5


def of_slow_leader(health: ClusterHealth) -> Iterator[Finding]:
    """Yield a finding if the leader's disk is much slower than that of a broker that could lead."""
    slow = 0.0 if health.leader is None else health.leader.flush_seconds
    others = [it.info for it in health.brokers if it.role == "follower" and it.info and it.info.flush_seconds]
    best = min(others, key=lambda info: info.flush_seconds, default=None)
    if best is not None and slow >= max(_SLOW_FLUSH_SECONDS, _SLOW_FLUSH_FACTOR * best.flush_seconds):
        title = f"The leader {health.leader_id} has a slow disk: a flush takes {duration(slow, fine=True)}"
        advice = f"Let {best.node_id} lead, which needs {duration(best.flush_seconds, fine=True)}."
        yield Finding("warn", title, advice, command=command("cluster lead", best.node_id))
