"""Judges the space and the speed of the brokers' disks."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta

from holdfast import Activity, ClusterHealth, ClusterInfo
from holdfast.common.disk_speed import (
    LONG_COMMIT_SECONDS,
    SLOW_FLUSH_SECONDS,
    STARVED_SHARE,
    WAITING_READERS,
    is_much_slower,
)
from holdfast.operations.findings import FULL_SHARE, Finding
from holdfast.text.rounding import duration
from holdfast.text.shell import command
from holdfast.text.sizes import human_bytes

_SLOW_COMMIT_SECONDS = 0.5
#: Fewer long commits in ten minutes can be accidents, such as a snapshot of the volume.
_LONG_COMMITS = 3
#: Storing a log entry usually takes less than a millisecond of processor time for each megabyte.
_SLOW_WRITE_SECONDS = 0.01
#: The alert ``HoldfastStorageNearlyFull`` has the same limit.
_LOW_DISK_BYTES = 5e9
_FULL_SECONDS = 24 * 3600
#: Disk growth is extrapolated only from a history of at least this many seconds.
_GROWTH_SECONDS = 300
_STORE_LESS = "shorten the retention of the largest topics, or archive them"


@dataclass(frozen=True, slots=True)
class Space:
    """Describes the broker with the least free quota; ``seconds_left`` is None while data does not grow."""

    used: int
    quota: int
    seconds_left: float | None


def space_of(health: ClusterHealth, activity: Activity) -> Space:
    """Return the space in use, and how long the rest lasts at the growth of the last hour."""
    samples = activity.samples
    infos = [broker.info for broker in health.brokers if broker.info is not None] or [health.info]
    fullest = min(infos, key=lambda info: info.quota_bytes - info.data_bytes)
    seconds = (samples[-1].time - samples[0].time).total_seconds() if samples else 0
    growth = (samples[-1].data_bytes - samples[0].data_bytes) / seconds if seconds >= _GROWTH_SECONDS else 0
    free = max(0, min([fullest.quota_bytes - fullest.data_bytes, *_disks(activity).values()]))
    return Space(fullest.data_bytes, fullest.quota_bytes, free / growth if growth > 0 else None)


def of_space(health: ClusterHealth, activity: Activity, space: Space) -> Iterator[Finding]:
    """Yield the findings about brokers that are short of space, by the limit that each reaches first."""
    disks, topics = _disks(activity), command("topic list")
    infos = [it.info for it in health.brokers if it.info and it.info.quota_bytes]
    if health.leader in infos and health.leader and not health.leader.accepting_writes:
        title = "The cluster refuses records because it is full"
        advice = f"Give the brokers that are short of space more of it, {_STORE_LESS}."
        yield Finding("cluster_full", "bad", title, advice, ("topics",), command("cluster status"))
    for info in infos:
        node, used, quota = info.node_id, info.data_bytes, info.quota_bytes
        serves = info.role == "follower" and info.leader_id and node not in info.diverged
        is_full = serves and not info.accepting_writes
        risk = " It cannot store records, so it is no spare." if is_full else ""
        free = disks.get(node, quota)
        if free < quota - used and (is_full or free < _LOW_DISK_BYTES):
            title = f"The file system of broker {node} has {human_bytes(int(free))} left"
            advice = f"Remove other files from it, enlarge it, {_STORE_LESS}.{risk}"
            yield Finding("disk_low", "warn", title, advice, ("topics",), topics)
        elif is_full or used > FULL_SHARE * quota:
            title = f"Broker {node} has used {used / quota:.0%} of its quota"
            # The broker's readings may be missing.
            check = "" if node in disks else " Check its file system too."
            advice = f"Raise its quota_bytes, {_STORE_LESS}.{check}{risk}"
            yield Finding("quota_low", "warn", title, advice, ("topics",), topics)
    if space.seconds_left and space.seconds_left < _FULL_SECONDS:
        title = f"A broker will be full in about {duration(space.seconds_left)}"
        yield Finding("filling", "warn", title, f"Add space, {_STORE_LESS}.", ("topics",), topics)


def _disks(activity: Activity) -> dict[str, float]:
    return {node: value for node, name, _, value in activity.readings if name == "disk_free"}


def of_slow_leader(health: ClusterHealth) -> Iterator[Finding]:
    """Yield a finding if the leader's disk is much slower than that of a broker that could lead."""
    slow = 0.0 if health.leader is None else health.leader.flush_seconds
    best = min(_timed_followers(health), key=lambda info: info.flush_seconds, default=None)
    if best is not None and is_much_slower(slow, best.flush_seconds):
        title = f"The leader {health.leader_id} has a slow disk: a flush takes {duration(slow, fine=True)}"
        advice = (
            f"Let {best.node_id} lead, which needs {duration(best.flush_seconds, fine=True)}. "
            "If the disks are equal, check their limit of IOPS."
        )
        yield Finding("slow_leader", "warn", title, advice, command=command("cluster lead", best.node_id))


def of_slow_followers(health: ClusterHealth) -> Iterator[Finding]:
    """Yield a finding for each follower whose disk is much slower than the leader's, as after a hand-over."""
    fast = 0.0 if health.leader is None else health.leader.flush_seconds
    for info in _timed_followers(health):
        if is_much_slower(info.flush_seconds, fast):
            flush = duration(info.flush_seconds, fine=True)
            title = f"The follower {info.node_id} has a slow disk: a flush takes {flush}"
            advice = (
                f"The leader needs {duration(fast, fine=True)}. Publishes wait for the slow disk if another "
                "broker fails. Move other work off that disk, raise its limit of IOPS, or replace it."
            )
            yield Finding("slow_follower", "warn", title, advice)


def _timed_followers(health: ClusterHealth) -> list[ClusterInfo]:
    return [it.info for it in health.brokers if it.role == "follower" and it.info and it.info.flush_seconds]


def of_disk_speed(health: ClusterHealth, activity: Activity, now: datetime) -> Iterator[Finding]:
    """Yield the findings about what brokers wait for, and about slow commits with their causes."""
    reading = _readings_from(activity, "slow_reads", WAITING_READERS)
    fragmented = _readings_from(activity, "slow_free_list", _SLOW_WRITE_SECONDS)
    starved = _readings_from(activity, "processor_wait", STARVED_SHARE)
    flushes = {it.node_id: it.info.flush_seconds for it in health.brokers if it.info}
    for node, threads in reading.items():
        title = f"Broker {node} waits for reads from its disk, {threads:.1f} at a time"
        flush = f"A flush (fsync) takes {duration(flushes[node], fine=True)}. " if flushes.get(node) else ""
        advice = (
            f"{flush}The broker reads data that is not in its memory, as during a replay of old records. "
            "If this goes on, give the broker more memory, or a disk with more IOPS and throughput."
        )
        yield Finding("slow_reads", "warn", title, advice)
    for node, seconds in fragmented.items():
        title = (
            f"Broker {node} has a slow free list: storing a large batch takes {duration(seconds, fine=True)}"
        )
        advice = (
            "Removed records have left many small holes in its data file. Stop the broker, vacuum its data "
            "directory, and start it again. Vacuum only one broker at a time."
        )
        yield Finding("slow_free_list", "warn", title, advice, command=command("vacuum", data_dir="DIR"))
    for node, share in starved.items():
        title = f"Broker {node} waits for a processor {share:.0%} of the time"
        advice = (
            "Remove its CPU limit, or move other programs off its cores. The speed of its disk is not judged "
            "meanwhile."
        )
        yield Finding("processor_wait", "warn", title, advice)
    # If most flushes are long, the median shows that. Without a processor, the times prove nothing.
    stalling = {
        node: count
        for node, count in _readings_from(activity, "long_commits", _LONG_COMMITS).items()
        if flushes.get(node, 0.0) < LONG_COMMIT_SECONDS and node not in starved
    }
    yield from _of_long_commits(activity, stalling)
    causes = {
        "processor time is short": list(starved),
        "some commits are long": list(stalling),
        "flushes (fsync) are slow": [node for node, it in flushes.items() if it >= SLOW_FLUSH_SECONDS],
        "reads queue up": list(reading),
        "the free list is slow": list(fragmented),
    }
    yield from _of_slow_commits(activity, now, causes)


def _readings_from(activity: Activity, name: str, limit: float) -> dict[str, float]:
    return {
        node: value for node, kind, _, value in sorted(activity.readings) if kind == name and value >= limit
    }


def _of_long_commits(activity: Activity, counts: dict[str, float]) -> Iterator[Finding]:
    longest = _readings_from(activity, "longest_commit", 0.0)
    for node, count in counts.items():
        title = (
            f"Broker {node} has waited long for its disk {count:.0f} times in ten minutes, "
            f"up to {duration(longest[node], fine=True)}"
        )
        advice = (
            "Most flushes are quicker, but the disk is too slow for the bursts in which the broker commits "
            "its data file. Publishes wait meanwhile, and elections can follow. Give the disk more IOPS and "
            "throughput, or move other work off it. This finding ends within ten minutes of the cure."
        )
        yield Finding("long_commits", "warn", title, advice)


def _of_slow_commits(activity: Activity, now: datetime, causes: dict[str, list[str]]) -> Iterator[Finding]:
    times = [
        it.commit_p99 for it in activity.samples if it.commit_p99 and now - it.time < timedelta(minutes=5)
    ]
    # A single slow sample, as during an election, is not worth reporting.
    if len(slow := [it for it in times if it > _SLOW_COMMIT_SECONDS]) >= 3:
        title = f"Writes are slow: a commit takes up to {duration(max(slow), fine=True)}"
        advice = "Move other work off the brokers' disks and processors, and check the network between them."
        if known := [f"{cause} on {', '.join(nodes)}" for cause, nodes in causes.items() if nodes]:
            advice = f"The brokers report that {', and that '.join(known)}. {advice}"
        yield Finding("slow_commits", "warn", title, advice, command=command("cluster status"))
