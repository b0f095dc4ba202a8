"""Serves the overview: whether the cluster is healthy, and what needs a person."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

from fastapi import APIRouter, Request, Response

from holdfast import Activity, Client, StuckRecord, Summary, TokenInfo
from holdfast.errors import HoldfastError, PermissionDeniedError, UnauthenticatedError, UnknownGroupError
from holdfast.web.pages import attention
from holdfast.web.pages.plots import plots_of
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.pages.rights import is_administrator
from holdfast.web.visitors import CurrentVisitor, Visitor

router = APIRouter()

_GROUPS = 6
#: So many groups with failures, and so many that are behind, are searched for a stuck record.
_EXAMINED = 3
#: A record that fails once and succeeds at its next attempt needs no person.
_STUCK_AFTER = timedelta(seconds=30)


@router.get("/")
async def overview(request: Request, visitor: CurrentVisitor) -> Response:
    """Show the overview. Without a leader it shows what the remaining brokers know."""
    bus, now = visitor.bus, datetime.now(UTC)
    health, history, behind, failing = await asyncio.gather(
        bus.cluster_health(),
        attempt(bus.activity()),
        attempt(bus.summary(limit=_GROUPS)),
        attempt(bus.summary(failures_only=True, limit=_EXAMINED)),
    )
    activity = Activity() if isinstance(history, HoldfastError) else history
    unchecked = [each for each in (history, behind, failing) if isinstance(each, HoldfastError)]
    findings: list[attention.Finding] = []
    tokens: list[TokenInfo] = []
    stuck: dict[str, StuckRecord] = {}
    if health.leader_id is not None and isinstance(behind, Summary) and isinstance(failing, Summary):
        try:
            stuck, routes, tokens = await asyncio.gather(
                _stuck_records(bus, behind, failing, now), bus.routes(), _tokens(visitor)
            )
            findings += attention.of_routes(routes, now)
        except HoldfastError as error:
            unchecked.append(error)
    if isinstance(behind, Summary) and isinstance(failing, Summary):
        findings[:0] = attention.of_groups(behind, failing, stuck, now)
    space = attention.space_of(health, activity.samples)
    expiry = attention.next_expiry(activity, tokens, now)
    findings[:0] = attention.of_cluster(health, activity, space, expiry, now)
    if unchecked:
        findings.append(attention.Finding("warn", "Not everything could be checked", unchecked[0].message))
    return page(
        request,
        "overview.html",
        health=health,
        findings=sorted(findings, key=lambda finding: finding.level != "bad"),
        space=space,
        expiry=expiry,
        elections=activity.elections[::-1][:_GROUPS],
        plots=plots_of(activity.samples),
        behind=behind,
    )


async def _stuck_records(
    bus: Client, behind: Summary, failing: Summary, now: datetime
) -> dict[str, StuckRecord]:
    late = [it for it in behind.groups if it.members and it.lag_seconds >= _STUCK_AFTER.total_seconds()]
    names = list(dict.fromkeys(group.name for group in (*failing.groups, *late[:_EXAMINED])))
    answers = await asyncio.gather(*(_longest_stuck(bus, name) for name in names))
    return {
        name: record
        for name, record in zip(names, answers, strict=True)
        if record is not None and _needs_person(record, now)
    }


async def _longest_stuck(bus: Client, group: str) -> StuckRecord | None:
    try:
        return next(iter(await bus.stuck_records(group, limit=1)), None)
    except (PermissionDeniedError, UnauthenticatedError, UnknownGroupError):
        # The visitor may see only the group's lag, or the group was deleted after the summary was made.
        return None


def _needs_person(record: StuckRecord, now: datetime) -> bool:
    retry = record.retry
    if retry is not None and (retry.due_at is None or retry.attempts >= 3):
        return True
    return now - record.since >= _STUCK_AFTER


async def _tokens(visitor: Visitor) -> list[TokenInfo]:
    return await visitor.bus.tokens("" if await is_administrator(visitor.bus) else visitor.identity)
