"""Serves the picture of routes, the trial of a condition, and delayed records and schedules."""

from __future__ import annotations

import asyncio
from functools import partial

from fastapi import APIRouter, Request, Response

from holdfast import Client, Condition, Delayed, Record, RouteTrial
from holdfast.conditions.failures import Failures
from holdfast.conditions.pacer import loop_pacer
from holdfast.web.pages import flow_map
from holdfast.web.pages.actions import finish
from holdfast.web.pages.forms import Form
from holdfast.web.pages.reading import read_newest
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.pages.rights import may
from holdfast.web.visitors import Bus

router = APIRouter(prefix="/routing")

_DRAWN = 30
_TRIED = 10_000
_MAX_CHOICES = 200
#: Without a chosen topic, the page looks for delayed records in this many topics.
_DELAYED_TOPICS = 20
_MAX_DELAYED = 50


@router.get("")
async def routing(request: Request, bus: Bus, form: Form) -> Response:
    """Show the busiest topics, or one topic, with their routes and groups."""
    topic = form.text("topic")
    summary, routes = await asyncio.gather(bus.summary(topic=topic, limit=_DRAWN), bus.routes())
    picture = flow_map.draw(summary, routes)
    return page(request, "routing.html", picture=picture, summary=summary, routes=routes, topic=topic)


@router.get("/try")
async def try_condition(request: Request, bus: Bus, form: Form) -> Response:
    """Try a condition on a topic's latest records."""
    topic, where = form.text("topic"), form.text("where")
    choices = (await bus.summary(limit=_MAX_CHOICES)).topics
    result = await attempt(_try(bus, topic, where)) if topic and where else None
    return page(request, "try.html", choices=choices, topic=topic, where=where, result=result, last=_TRIED)


@router.get("/timers")
async def timers(request: Request, bus: Bus, form: Form) -> Response:
    """Show the schedules, and the delayed records that are due next."""
    topic = form.text("topic")
    summary, schedules = await asyncio.gather(bus.summary(limit=_MAX_CHOICES), bus.schedules())
    names = [topic] if topic else [each.name for each in summary.topics[:_DELAYED_TOPICS]]
    readable = await asyncio.gather(*(may(bus, "consume", f"topic:{name}") for name in names))
    names = [name for name, allowed in zip(names, readable, strict=True) if allowed or topic]
    limit = _MAX_DELAYED if topic else _MAX_DELAYED // 5
    lists: list[list[Delayed]] = await asyncio.gather(*(bus.delayed(name, limit) for name in names))
    delayed = sorted((each for found in lists for each in found), key=lambda each: each.due_at)
    return page(
        request,
        "timers.html",
        topic=topic,
        choices=summary.topics,
        schedules=schedules,
        delayed=delayed[:_MAX_DELAYED],
        partial=any(len(found) == limit for found in lists)
        or len(delayed) > _MAX_DELAYED
        or (not topic and summary.topic_count > _DELAYED_TOPICS),
        may_cancel={it: await may(bus, "publish", f"topic:{it}") for it in {each.topic for each in delayed}},
    )


@router.get("/timers/cancel")
async def confirm_cancel(request: Request, form: Form) -> Response:
    """Ask before a delayed record is cancelled."""
    return page(request, "cancel_delayed.html", topic=form["topic"], name=form["name"])


@router.post("/timers/cancel")
async def cancel_delayed(bus: Bus, form: Form) -> Response:
    """Cancel a delayed record."""
    cancelled = await bus.cancel_delayed(form["topic"], form["name"])
    return finish("withdrawn" if cancelled else "unchanged", "routing", "timers")


async def _try(bus: Client, topic: str, where: str) -> tuple[RouteTrial, list[Record], list[str]]:
    condition = Condition(where)
    trial = await bus.test_route(topic, where=condition, last=_TRIED)
    matches = partial(loop_pacer().matches, condition, failures=Failures())  # The trial reports them.
    newest = await read_newest(bus, await bus.topic(topic), 10, matches=matches)
    return trial, newest.records, condition.warnings
