"""Seeks a group, after showing which records it would get again and which it would skip."""

from __future__ import annotations

from fastapi import APIRouter, Request, Response

from holdfast import Client, PartitionLag
from holdfast.operations.seek_preview import Preview, preview_seek
from holdfast.web.pages.actions import finish
from holdfast.web.pages.forms import Fields, Form, Position, invalid
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.visitors import Bus

router = APIRouter(prefix="/groups/{name}/move")


@router.get("")
async def show_effect(request: Request, bus: Bus, name: str, form: Form) -> Response:
    """Show the group's position and, once a target is given, the effect of the seek."""
    lags = await bus.lag(name, linearizable=True)
    preview = await attempt(_preview(bus, lags, form)) if form.text("to") else None
    return page(request, "seek.html", name=name, lags=lags, form=form, preview=preview)


@router.post("")
async def seek(bus: Bus, name: str, form: Form) -> Response:
    """Seek the group."""
    partition = form.whole("partition")
    partitions = () if partition is None else (partition,)
    await bus.seek_group(name, form["topic"] or None, _target(form), partitions=partitions)
    return finish("moved", "groups", name)


def _target(form: Fields) -> Position:
    to = form.position("to")
    if to is None:
        raise invalid("to", "enter the position from which the group should continue")
    if not form["topic"] and (isinstance(to, int) or form.text("partition")):
        raise invalid("topic", "choose one topic for an offset or a partition")
    return to


async def _preview(bus: Client, lags: list[PartitionLag], form: Fields) -> Preview:
    to, partition = _target(form), form.whole("partition")
    chosen = [lag for lag in lags if form["topic"] in ("", lag.topic) and partition in (None, lag.partition)]
    if not chosen:
        raise invalid("partition", "the group reads no such partition")
    return await preview_seek(bus, chosen, to)
