"""Serves delayed records and schedules, and the actions on them."""

from __future__ import annotations

import asyncio
from typing import Literal

from fastapi import APIRouter, Request, Response

from holdfast import Delayed
from holdfast.errors import HoldfastError
from holdfast.web.pages import values
from holdfast.web.pages.actions import finish
from holdfast.web.pages.forms import Form
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.pages.rights import may, may_cancel_in
from holdfast.web.visitors import Bus

router = APIRouter(prefix="/routing/timers")

_MAX_CHOICES = 200
#: Without a chosen topic, the page looks for delayed records in this many topics.
_DELAYED_TOPICS = 20
_PAGE_SIZE = 50

Change = Literal["pause", "resume", "run"]


@router.get("")
async def timers(request: Request, bus: Bus, form: Form) -> Response:
    """Show a page of the schedules, and a page of the delayed records that match a search."""
    topic, name, key, skip = form.text("topic"), form["name"], form["key"], form.whole("skip") or 0
    summary, schedules = await asyncio.gather(bus.summary(limit=_MAX_CHOICES), bus.schedules())
    topics = [topic] if topic else [each.name for each in summary.topics[:_DELAYED_TOPICS]]
    readable = await asyncio.gather(*(may(bus, "consume", f"topic:{each}") for each in topics))
    topics = [each for each, allowed in zip(topics, readable, strict=True) if allowed or topic]
    limit = _PAGE_SIZE + 1 if topic else _PAGE_SIZE // 5
    lists = await asyncio.gather(
        *(
            bus.delayed(each, limit, name=name or None, key=key or None, after=form["after"])
            for each in topics
        )
    )
    delayed = sorted((each for found in lists for each in found), key=lambda each: each.due_at)
    shown = schedules[skip : skip + _PAGE_SIZE]
    return page(
        request,
        "timers.html",
        topic=topic,
        name=name,
        key=key,
        choices=summary.topics,
        schedules=shown,
        schedule_count=len(schedules),
        skip=skip,
        size=_PAGE_SIZE,
        delayed=delayed[:_PAGE_SIZE],
        partial=any(len(found) == limit for found in lists)
        or len(delayed) > _PAGE_SIZE
        or (not topic and summary.topic_count > _DELAYED_TOPICS),
        may_cancel=await may_cancel_in(bus, (each.topic for each in delayed)),
        may_manage={it: await may(bus, "manage", f"topic:{it}") for it in {each.topic for each in shown}},
    )


@router.get("/cancel")
async def confirm_cancel(request: Request, bus: Bus, form: Form) -> Response:
    """Ask before a delayed record is cancelled. A visitor who may not read the record can still cancel it."""
    topic, name = form["topic"], form["name"]
    found = await attempt(bus.delayed(topic, 1, name=name))
    record = found if isinstance(found, HoldfastError) else next(iter(found), None)
    value = values.show(record.value, "") if isinstance(record, Delayed) else None
    return page(request, "cancel_delayed.html", topic=topic, name=name, record=record, value=value)


@router.post("/cancel")
async def cancel_delayed(bus: Bus, form: Form) -> Response:
    """Cancel a delayed record."""
    cancelled = await bus.cancel_delayed(form["topic"], form["name"], audit=True)
    return finish("withdrawn" if cancelled else "unchanged", "routing", "timers")


@router.get("/{name}/{change}")
async def confirm_change(request: Request, bus: Bus, name: str, change: Change) -> Response:
    """Ask before a schedule is paused, resumed or run."""
    return page(request, "schedule_change.html", schedule=await bus.schedule(name), change=change)


@router.post("/{name}/{change}")
async def change_schedule(bus: Bus, name: str, change: Change) -> Response:
    """Pause, resume or run a schedule."""
    await {"pause": bus.pause_schedule, "resume": bus.resume_schedule, "run": bus.run_schedule}[change](name)
    return finish(f"schedule-{change}", "routing", "timers")
