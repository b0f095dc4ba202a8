"""Decides what needs a person now, and says what to do about it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import product
from typing import Literal

from holdfast import (
    Activity,
    ActivitySample,
    ClusterHealth,
    GroupInfo,
    RouteInfo,
    StuckRecord,
    Summary,
    TokenInfo,
)
from holdfast.common.repartitioning import is_repartitioning
from holdfast.conditions.failures import FAILING_FOR, Failures
from holdfast.text.plain_text import preview
from holdfast.text.rounding import duration
from holdfast.text.shell import command
from holdfast.text.sizes import counted

#: A group needs a person when its oldest unsettled record is this old.
BEHIND_SECONDS = 60
_FULL_SHARE = 0.8
_FULL_SECONDS = 24 * 3600
#: Growth is not extrapolated from a shorter history.
_GROWTH_SECONDS = 300
_EXPIRY = timedelta(days=14)
_ELECTIONS_PER_HOUR = 4


@dataclass(frozen=True, slots=True)
class Finding:
    """Describes one thing that needs a person, with the console's page and the command that help."""

    level: Literal["bad", "warn"]
    title: str
    advice: str
    page: tuple[str, ...] = ("cluster",)
    command: str = ""


@dataclass(frozen=True, slots=True)
class Space:
    """Describes the broker with the least free quota; ``seconds_left`` is None while data does not grow."""

    used: int
    quota: int
    seconds_left: float | None


@dataclass(frozen=True, slots=True)
class Expiry:
    """Describes a certificate or a token, and the command that deals with its end."""

    what: str
    at: datetime
    command: str


def space_of(health: ClusterHealth, samples: Sequence[ActivitySample]) -> Space:
    """Return the space in use, and how long the rest lasts at the growth of the last hour."""
    infos = [broker.info for broker in health.brokers if broker.info is not None] or [health.info]
    fullest = min(infos, key=lambda info: info.quota_bytes - info.data_bytes)
    seconds = (samples[-1].time - samples[0].time).total_seconds() if samples else 0
    growth = (samples[-1].data_bytes - samples[0].data_bytes) / seconds if seconds >= _GROWTH_SECONDS else 0
    free = max(0, fullest.quota_bytes - fullest.data_bytes)
    return Space(fullest.data_bytes, fullest.quota_bytes, free / growth if growth > 0 else None)


def next_expiry(activity: Activity, tokens: Iterable[TokenInfo], now: datetime) -> Expiry | None:
    """Return the certificate or the valid token that expires first."""
    found = [
        Expiry(f"certificate of {node}", at, command("security renew", node))
        for node, at in activity.certificates
    ]
    found += [
        Expiry(f"token of {token.identity}", token.expires_at, command("auth token create", token.identity))
        for token in tokens
        if token.expires_at is not None and token.expires_at > now
    ]
    return min(found, key=lambda each: each.at, default=None)


def of_cluster(
    health: ClusterHealth, activity: Activity, space: Space, expiry: Expiry | None, now: datetime
) -> Iterator[Finding]:
    """Yield the findings about brokers, space and credentials."""
    status = command("cluster status")
    if health.problem:
        title = (
            "The cluster has no leader"
            if health.leader_id is None
            else "The brokers have different histories"
        )
        yield Finding("bad", title, health.problem[0].upper() + health.problem[1:], command=status)
    for broker in health.brokers:
        # The brokers of a lost site have a finding of their own.
        if broker.info is None and broker.node_id not in health.info.unfenced:
            risk = " The next failure stops writes." if health.may_fail == 0 else ""
            advice = f"Start it again at {broker.address}, or replace it if its disk is lost.{risk}"
            yield Finding("warn", f"Broker {broker.node_id} does not answer", advice, command=status)
    reduce = "Shorten the retention of the largest topics, archive them, or raise the brokers' quota."
    leader = health.leader
    if leader is not None and leader.quota_bytes and not leader.accepting_writes:
        yield Finding("bad", "The cluster refuses records because it is full", reduce, ("topics",))
    elif space.quota and space.used > _FULL_SHARE * space.quota:
        yield Finding(
            "warn", f"A broker has used {space.used / space.quota:.0%} of its quota", reduce, ("topics",)
        )
    elif space.seconds_left is not None and space.seconds_left < _FULL_SECONDS:
        yield Finding(
            "warn", f"A broker will be full in about {duration(space.seconds_left)}", reduce, ("topics",)
        )
    recent = sum(now - each.time < timedelta(hours=1) for each in activity.elections)
    if recent >= _ELECTIONS_PER_HOUR:
        advice = (
            "Unless you are restarting brokers, check their disks, their load and the network between them."
        )
        yield Finding("warn", f"There were {recent} elections in the last hour", advice)
    if expiry is not None and expiry.at - now < _EXPIRY:
        left = (expiry.at - now).total_seconds()
        title = f"The {expiry.what} " + (f"expires in {duration(left)}" if left > 0 else "has expired")
        yield Finding(
            "warn" if left > 0 else "bad", title, "Replace it.", ("cluster", "access"), expiry.command
        )


def of_replication(health: ClusterHealth) -> Iterator[Finding]:
    """Yield the findings about brokers that answer clients, but do not keep a copy safe."""
    leader = health.leader
    if leader is None or health.may_fail is None or health.problem:
        return
    cut_off = {member.node_id for member in leader.members if not member.connected}
    for broker in health.brokers:
        if broker.info is not None and broker.node_id in cut_off:
            title = f"The leader cannot reach broker {broker.node_id}"
            advice = "Check the network between the brokers' peer ports, and their logs."
            yield Finding("warn", title, advice, command=command("cluster status"))
        elif broker.role == "joining":
            title, advice = (
                f"Broker {broker.node_id} does not vote yet",
                "Stop no other broker until it does.",
            )
            yield Finding("warn", title, advice, command=command("cluster status", wait=True))


def of_totals(activity: Activity) -> Iterator[Finding]:
    """Yield a finding for each limit on the cluster's totals that is nearly reached."""
    for name, used, maximum, remedy in activity.limits:
        if used >= _FULL_SHARE * maximum:
            title = f"The cluster has {used:,} of at most {maximum:,} {name.replace('_', ' ')}"
            yield Finding("warn" if used < maximum else "bad", title, f"{remedy[:1].upper()}{remedy[1:]}.")


def of_vacuum(health: ClusterHealth) -> Iterator[Finding]:
    """Yield the finding about erased records that are still in the brokers' files."""
    if names := ", ".join(each.node_id for each in health.brokers if each.info and each.info.needs_vacuum):
        advice = "Stop one broker after the other, and vacuum its data directory."
        vacuum = command("vacuum", data_dir="DIR")
        yield Finding("warn", f"The files of {names} may still hold erased records", advice, command=vacuum)


def of_groups(
    behind: Summary, failing: Summary, stuck: dict[str, StuckRecord], now: datetime, limit: int
) -> Iterator[Finding]:
    """Yield the findings about missed records, stuck keys, failing filters, late groups and dead letters.

    Args:
        stuck: the record that has been stuck longest, for the groups that were examined.
    """
    for name, use in sorted(failing.near_pauses.items()):
        title = f"Waiting records are filling a partition of group {name}"
        advice = f"{use}. Fix their cause, or make them dead letters."
        yield Finding("warn", title, advice, ("groups", name), command("group retries", name))
    for name, loss in sorted(failing.recent_losses.items()):
        title = f"Group {name} has missed records"
        advice = f"It has {loss}. If retention was the cause, increase it or add workers."
        yield Finding("warn", title, advice, ("groups", name), command("group describe", name))
    for name, record in stuck.items():
        what = "A record" if record.key is None else f"Key {preview(record.key, 60)}"
        title = (
            f"{what} has been stuck in {name} for {duration(max(1, (now - record.since).total_seconds()))}"
        )
        if record.retry is None or not record.retry.errors:
            advice = (
                f"Check the worker {record.member}, which holds it." if record.member else "It is parked."
            )
        else:
            advice = f"Fix the cause in the handler. Its last error: {record.retry.errors[-1][1]}"
        yield Finding("warn", title, advice, ("groups", name), command("group retries", name))
    for name, failures in sorted(failing.failing_filters.items()):
        title = f"The filter of group {name} fails"
        yield Finding("warn", title, f"{failures}.", ("groups", name), command("group describe", name))
    late = [it for it in behind.groups if it.lag_seconds >= BEHIND_SECONDS and it.name not in stuck]
    for group in late[:limit]:
        advice = (
            "See what its records wait for."
            if group.members
            else "It has no members. Start a worker, or delete the group if nobody needs it."
        )
        title = f"Group {group.name} is {duration(group.lag_seconds)} behind"
        yield Finding("warn", title, advice, ("groups", group.name), command("group describe", group.name))
    for topic in failing.topics[:limit]:
        if topic.dead_letters:
            yield Finding(
                "warn",
                f"{topic.name} holds {counted(topic.dead_letters, 'dead letter')}",
                "Fix the cause and redrive them, or discard them.",
                ("dead-letters", topic.name),
                command("dead-letter list", topic.name),
            )


def of_outboxes(activity: Activity, limit: int) -> Iterator[Finding]:
    """Yield the findings about committed events that a relay could not publish."""
    refused = {(table, topic) for table, topic, _ in activity.set_aside}
    late = [each for each in activity.unpublished if each[2] >= BEHIND_SECONDS]
    for table, topic, age in sorted(late, key=lambda each: -each[2])[:limit]:
        title = f"A row of outbox {table!r} has waited {duration(age)} for topic {topic!r}"
        advice = "The relay's log has the cause. Check that the topic exists and has an idempotency_ttl."
        if (table, topic) in refused:
            advice = (
                "Rows of this topic are set aside. In strict order, the later rows of their keys wait too."
            )
        yield Finding("warn", title, advice, ("topics",), command("topic describe", topic))
    for table, topic, rows in activity.set_aside[:limit]:
        title = f"Outbox {table!r} has set aside {counted(rows, 'row')} for topic {topic!r}"
        advice = (
            "The table's column `failed` has the cause. Fix it and call outbox.resend(), or delete the rows."
        )
        yield Finding("warn", title, advice, ("topics",))


def of_routes(routes: Sequence[RouteInfo], now: datetime, limit: int) -> Iterator[Finding]:
    """Yield the findings about routes that wait or fail."""
    for route in [route for route in routes if route.state == "waiting"][:limit]:
        title, advice = f"Route {route.name} is waiting", f"Remove the cause: {route.reason}"
        yield Finding("warn", title, advice, ("routing",), command("route describe", route.name))
    for route in [route for route in routes if _is_failing(route, now)][:limit]:
        advice = Failures(route.errors, route.last_error).in_words("The route") + "."
        yield Finding(
            "warn", f"Route {route.name} fails", advice, ("routing",), command("route describe", route.name)
        )


def of_dropped_topics(groups: Sequence[GroupInfo]) -> Iterator[Finding]:
    """Yield the findings about groups that no longer read a topic of a running handler."""
    for group in (each for each in groups if each.dropped_topics):
        title = f"Group {group.name} no longer reads {', '.join(group.dropped_topics)}, which a handler names"
        advice = "Restart the worker, which adds its topics again, or deploy a handler without them."
        yield Finding("warn", title, advice, ("groups", group.name), command("group describe", group.name))


def of_both_ends(routes: Sequence[RouteInfo], groups: Sequence[GroupInfo]) -> Iterator[Finding]:
    """Yield the findings about groups that read both ends of a repartitioning, which nobody intends."""
    for group, route in product(groups, [each for each in routes if is_repartitioning(each.name)]):
        if group.definition and (warning := group.definition.both_ends_in_words(route)):
            title, advice = f"Group {group.name} reads both ends of a route", f"The {warning}."
            yield Finding(
                "warn", title, advice, ("groups", group.name), command("group describe", group.name)
            )


def _is_failing(route: RouteInfo, now: datetime) -> bool:
    if route.last_error_at is None:
        # Below feature level 5, errors have no time.
        return route.errors > route.routed and route.version == 1
    return route.last_error_at >= max(route.defined_at, now - FAILING_FOR)
