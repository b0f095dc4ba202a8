"""Serves the brokers, the archive, the grants and tokens, and the audit trail."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from fastapi import APIRouter, Request, Response

from holdfast import Client, Record
from holdfast.errors import UnknownTopicError
from holdfast.operations.archive import of_archive
from holdfast.operations.sites import site_lines
from holdfast.web.pages.forms import Form
from holdfast.web.pages.reading import read_newest
from holdfast.web.pages.rendering import attempt, page
from holdfast.web.pages.rights import is_administrator, may
from holdfast.web.visitors import Bus, CurrentVisitor

router = APIRouter(prefix="/cluster")

_AUDIT_TOPIC = "holdfast.audit"
_MAX_ROWS = 200


@router.get("")
async def brokers(request: Request, bus: Bus) -> Response:
    """Show the brokers, their releases, the feature level and the elections."""
    health, activity = await asyncio.gather(bus.cluster_health(), attempt(bus.activity()))
    return page(request, "cluster.html", health=health, activity=activity, sites=site_lines(health))


@router.get("/archive")
async def archive(request: Request, bus: Bus) -> Response:
    """Show what is archived, what waits and what fails."""
    status = await bus.archive_status()
    return page(request, "archive.html", archive=status, findings=list(of_archive(status)))


@router.get("/access")
async def access(request: Request, visitor: CurrentVisitor, form: Form) -> Response:
    """Show all grants and tokens to an administrator, and everybody else's own."""
    bus = visitor.bus
    administrator = await is_administrator(bus)
    identity = form.text("identity") if administrator else visitor.identity
    grants, tokens = await asyncio.gather(bus.grants(identity), bus.tokens(identity))
    return page(
        request,
        "access.html",
        grants=grants,
        tokens=tokens,
        administrator=administrator,
        identity=identity,
        size=_MAX_ROWS,
    )


@router.get("/audit")
async def audit(request: Request, bus: Bus) -> Response:
    """Show the latest changes, and who made them."""
    allowed = await may(bus, "consume", f"topic:{_AUDIT_TOPIC}")
    entries = await _latest_entries(bus) if allowed else None
    return page(request, "audit.html", entries=entries, topic=_AUDIT_TOPIC)


async def _latest_entries(bus: Client) -> list[tuple[Record, dict[str, Any]]]:
    try:
        topic = await bus.topic(_AUDIT_TOPIC)
    except UnknownTopicError:
        return []
    return [(record, _parse(record)) for record in (await read_newest(bus, topic, 100)).records]


def _parse(record: Record) -> dict[str, Any]:
    """Return an entry's fields. Before a cluster was secured, anybody could publish anything to the topic."""
    try:
        entry = json.loads(record.value)
        return entry | {"details": _in_words(entry.get("details", ""))} if isinstance(entry, dict) else {}
    except (ValueError, RecursionError):
        return {}


def _in_words(value: object, *, nested: bool = False) -> str:
    """Write an entry's details as "name: value; name: value"."""
    if isinstance(value, dict):
        text = "; ".join(f"{name}: {_in_words(each, nested=True)}" for name, each in value.items())
        return f"({text})" if nested else text
    if isinstance(value, list):
        return ", ".join(_in_words(each, nested=True) for each in value) or "none"
    return value if isinstance(value, str) else json.dumps(value)
