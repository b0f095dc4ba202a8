"""Creates the new topic and the route that fills it."""

from __future__ import annotations

from holdfast import Client, RouteInfo
from holdfast.common.repartitioning import route_name
from holdfast.conditions import KeyExpression
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnknownRouteError
from holdfast.settings.protection import unprotect_command
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.text.shell import command


async def start(
    bus: Client,
    old: str,
    new: str,
    *,
    partitions: int | None = None,
    new_key: str | None = None,
    dead_letter: str | None = None,
) -> RouteInfo:
    """Create a topic with the settings and the schema of another, and route all records into it.

    Raises:
        FailedPreconditionError: another repartitioning is under way, or the new topic is in use.
    """
    if old == new:
        raise InvalidArgumentError("the new topic needs another name", metadata={"field": "new"})
    new_key = KeyExpression(new_key).text if new_key else None
    source, routes = await bus.topic(old), await bus.routes()
    name = route_name(old, source.created_at)
    route = next((each for each in routes if each.name == name), None)
    if route is None:
        await _check_unused(bus, new, routes)
    elif (route.topics, route.to, route.new_key, route.dead_letter) != ((old,), new, new_key, dead_letter):
        unprotect = f", `{unprotect_command(route.to)}`" if source.protected else ""
        raise FailedPreconditionError(
            f"{old} is already being copied into {route.to} with other options. If no group has moved, you "
            f"can start again after `{command('route delete', name)}`{unprotect} and "
            f"`{command('topic delete', route.to)}`"
        )
    settings = {each.name: getattr(source, each.name) for each in TOPIC_LIMITS}
    await bus.create_topic(new, partitions=partitions or source.partitions, if_not_exists=True, **settings)
    if route is not None:
        return route
    await _copy_schema(bus, old, new)
    return await bus.set_route(name, old, to=new, new_key=new_key, dead_letter=dead_letter, start="earliest")


async def find_route(bus: Client, old: str) -> RouteInfo:
    """Return the route that ``start`` has set for a topic, or raise ``FailedPreconditionError``."""
    try:
        return await bus.route(route_name(old, (await bus.topic(old)).created_at))
    except UnknownRouteError:
        raise FailedPreconditionError(
            f"topic {old} is not being repartitioned; name the old topic, or begin with "
            f"`{command('repartition start', old, 'NEW', partitions='N')}`"
        ) from None


async def _check_unused(bus: Client, new: str, routes: list[RouteInfo]) -> None:
    """Refuse a topic that has records, or a reader that would get the whole history as new records."""
    readers = [f"group {it.name}" for it in await bus.groups() if it.definition and it.definition.reads(new)]
    readers += [f"route {it.name}" for it in routes if it.reads(new)]
    if readers:
        raise FailedPreconditionError(
            f"{', '.join(readers)} would read {new}, and get a copy of every old record; choose another "
            f"name, or first give each `--exclude {new}` with `group update` or `route set`"
        )
    exists = any(topic.name == new for topic in await bus.topics())
    if exists and any(part.end_offset for part in (await bus.topic(new)).partition_info):
        raise FailedPreconditionError(f"topic {new} already has records; delete it, or choose another name")


async def _copy_schema(bus: Client, old: str, new: str) -> None:
    """Copy all versions, so that a program which sets an earlier version still leaves the latest in place."""
    latest, present = await bus.schema(old), await bus.schema(new)
    if latest is None:
        return
    earlier = [await bus.schema(old, version) for version in range(1, latest.version)]
    documents = [each.document for each in (*earlier, latest) if each is not None]
    if present is not None and present.document not in documents:
        return  # The owner has given the new topic a schema of its own.
    for document in documents[documents.index(present.document) if present else 0 :]:
        await bus.set_schema(new, document, mode=latest.mode, force=True)
