"""Connects each section of a set-up file to the calls of the client."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Collection
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, get_args

from holdfast import Client, Cut, GroupDefinition, GroupInfo, Quota, RouteInfo, errors
from holdfast.apply.kind import Change, Entries, Kind
from holdfast.apply.toml_text import Keys, Table
from holdfast.apply.units import Binary, Flag, Headers, Interval, Json
from holdfast.common.identities import Action
from holdfast.schemas.files import read_schema
from holdfast.settings import losses, units
from holdfast.settings.group_rules import check_together, unacked_limits, with_changes
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.setting import Setting
from holdfast.settings.topics import PARTITIONS, TOPIC_SETTINGS
from holdfast.text.positions import is_relative


class _Topics(Kind):
    remedy = "route the records into a new topic, as docs/build/repartitioning.md describes"

    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        return {("topics", topic.name): self.describe(topic) for topic in await bus.topics()}

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        arguments = self.arguments(wanted)
        if before is None:
            # An earlier change may have created the topic of the audit trail.
            with suppress(errors.TopicExistsError):
                return self.describe(await bus.create_topic(keys[1], **arguments))
            self.check(self.describe(await bus.topic(keys[1])), wanted)
        arguments.pop(PARTITIONS.name, None)
        return self.describe(await bus.change_topic(keys[1], **arguments))

    def needs(self, change: Change) -> list[tuple[Any, ...]]:
        return [(f"topic:{change.keys[1]}", "manage")]

    async def review(self, bus: Client, change: Change) -> list[str]:
        with suppress(errors.UnknownTopicError):
            await bus.topic(change.keys[1])  # A topic that is hidden from the caller must not pass for new.
        return []


class _Schemas(Kind):
    required = ("document",)
    needs = _Topics.needs

    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        # Each schema costs a call to every broker. A schedule's record must fit its topic's schema.
        every = named is None or any(keys[0] == "schedules" for keys in named)
        topics = [
            each.name for each in await bus.topics() if every or ("schemas", each.name) in (named or ())
        ]
        found = [await bus.schema(topic) for topic in topics]
        return {("schemas", each.topic): self.describe(each, file=None) for each in found if each}

    async def write(
        self, bus: Client, keys: Keys, before: Table | None, wanted: Table, **options: Any
    ) -> Table:
        arguments = self.arguments((before or {}) | wanted)
        document = arguments.pop("document")
        forcing = f"holdfast schema set {keys[1]} FILE --force"
        try:
            info = await bus.set_schema(keys[1], document, **arguments, **options)
        except errors.FailedPreconditionError as error:
            if error.metadata.get("field") == "schema":
                raise errors.FailedPreconditionError(f"{error}: {forcing}") from error
            raise
        if info.document != document:
            raise errors.FailedPreconditionError(f"this is an earlier version; to go back to it: {forcing}")
        return self.describe(info, file=None)

    async def review(self, bus: Client, change: Change) -> list[str]:
        if change.before is not None:  # The copy has only the latest version.
            await self.write(bus, change.keys, change.before, change.wanted, dry_run=True)
        return []

    def resolve(self, key: str, table: Table, folder: Path) -> Table:
        if key != "file":
            return {key: table[key]}
        if "document" in table:
            raise ValueError("give either file or document")
        return {"document": Json().format(read_schema(folder / self.value(table, key)))}


class _Groups(Kind):
    remedy = (
        "use a new group, or stop the workers and delete this one with its positions: holdfast group delete"
    )

    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        return {("groups", each.name): self._describe(each) for each in await bus.groups()}

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        old = with_changes(GroupDefinition(), self.arguments(before or {}))
        with suppress(errors.UnknownGroupError):
            old = (await bus.group(keys[1])).definition or old
        check_together(new := with_changes(old, self.arguments(wanted)))
        return self._describe(await bus.put_group(keys[1], new))

    def needs(self, change: Change) -> list[tuple[Any, ...]]:
        new = with_changes(GroupDefinition(), self.arguments(change.after))
        reads = [(f"topic:{name}", "consume", "manage") for name in (*new.topics, *new.patterns)]
        writes = [(f"topic:{new.dead_letter}", "publish", "manage")] if new.dead_letter else []
        return [(f"group:{change.keys[1]}", "manage"), *reads, *writes]

    def check(self, before: Table | None, wanted: Table) -> None:
        # The settings of an implicit group are fixed only while it has members, which `review` finds out.
        super().check(None if self.why_omitted(before or {}) else before, wanted)

    async def review(self, bus: Client, change: Change) -> list[str]:
        with suppress(errors.UnknownGroupError):
            if (await bus.group(change.keys[1])).members:
                super().check(change.before, change.wanted)
        return []

    def resolve(self, key: str, table: Table, folder: Path) -> Table:
        text = str(table[key])
        if isinstance(self.settings[key].unit, units.Start) and (is_relative(text) or "cut:" in text):
            raise ValueError(
                "a file needs earliest, latest or a date; `holdfast group seek` takes the others"
            )
        return {key: table[key]}

    def why_omitted(self, table: Table) -> str:
        return "a consumer created it without a definition" if "implicit" in table else ""

    def _describe(self, group: GroupInfo) -> Table:
        definition = group.definition or GroupDefinition()
        table = self.describe(definition) | {"max_unacked": definition.max_unacked}
        if definition.max_unacked in (None, unacked_limits(definition)[0]):
            del table["max_unacked"]  # Its default depends on the other settings.
        if isinstance(definition.start, Cut):
            del table["start"]  # A cut means nothing to another cluster.
        return table | ({"implicit": True} if group.implicit or not group.definition else {})


class _Routes(Kind):
    required = ("topics", "to")

    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        return {("routes", route.name): self._describe(route) for route in await bus.routes()}

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        table = wanted if before is None else before | wanted | {"start": "latest"}
        arguments: Table = {name: value or None for name, value in self.arguments(table).items()}
        return self._describe(await bus.set_route(keys[1], **arguments))

    def needs(self, change: Change) -> list[tuple[Any, ...]]:
        targets = (change.after["to"], change.after.get("dead_letter"), self.value(change.before, "to"))
        reads = [(f"topic:{name}", "consume") for name in change.after["topics"]]
        return reads + [(f"topic:{name}", "manage") for name in targets if name]

    async def review(self, bus: Client, change: Change) -> list[str]:
        await _refuse_hidden(bus.route(change.keys[1]))
        if change.before is None and self.value(change.wanted, "start") != "latest":
            return []
        added = [
            t
            for t in await bus.topics()
            if self.reads(change.after, t.name) and not self.reads(change.before, t.name)
        ]
        filled = [topic.name for topic in added if any(part.records for part in topic.partition_info)]
        return [f"the route skips the records that {name} already has" for name in filled]

    def reads(self, table: Table | None, topic: str) -> bool:
        """Tell whether a route reads a topic."""
        listed, excluded = (
            any(fnmatchcase(topic, p) for p in self.value(table, k)) for k in ("topics", "exclude")
        )
        return listed and not excluded

    def _describe(self, route: RouteInfo) -> Table:
        return self.describe(route, topics=route.topics + route.patterns, start="latest")


class _Schedules(Kind):
    required = ("topic", "value")

    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        return {("schedules", each.name): self.describe(each) for each in await bus.schedules()}

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        if before is not None and (reason := self.why_omitted(before)):
            raise errors.PermissionDeniedError(reason)
        replaced = ("cron", "timezone") if "every" in wanted else ("every",) if "cron" in wanted else ()
        arguments = self.arguments({k: v for k, v in (before or {}).items() if k not in replaced} | wanted)
        paused = arguments.pop("paused", False)
        info = await bus.set_schedule(keys[1], **arguments)
        if info.paused != paused:
            info = await (bus.pause_schedule if paused else bus.resume_schedule)(keys[1])
        return self.describe(info)

    def needs(self, change: Change) -> list[tuple[Any, ...]]:
        topics = [f"topic:{table['topic']}" for table in (change.before, change.after) if table]
        # Without `consume`, the next run could not compare the schedule's record with the file.
        return [(topic, action) for topic in topics for action in ("manage", "consume")]

    async def review(self, bus: Client, change: Change) -> list[str]:
        await _refuse_hidden(bus.schedule(change.keys[1]))
        return []

    def why_omitted(self, table: Table) -> str:
        return "" if "value" in table else f"reading its record needs a grant to consume {table['topic']}"


class _Quotas(Kind):
    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        if named is not None and all(keys[0] != "quotas" for keys in named):
            return {}  # A refused call would appear in the audit trail.
        return {
            ("quotas", each.identity, *(("topics", each.topic) if each.topic else ())): self.describe(each)
            for each in await bus.quotas()
        }

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        arguments = self.arguments((before or {}) | wanted)
        if before and not any(arguments.values()):
            target = shlex.join([keys[1], *(f"--topic={topic}" for topic in keys[3:])])
            raise errors.InvalidArgumentError(f"no limit would be left; run: holdfast quota remove {target}")
        await bus.set_quota(keys[1], *keys[3:], **arguments)
        return self.describe(Quota(keys[1], **arguments))


class _Grants(Kind):
    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        if named is not None and all(keys[0] != "grants" for keys in named):
            return {}
        found: Entries = {}
        for grant in sorted(await bus.grants(), key=lambda each: (each.action, each.pattern)):
            found.setdefault(("grants", grant.identity), {}).setdefault(grant.action, []).append(
                grant.pattern
            )
        return found

    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        after = dict(before or {})
        for action in get_args(Action):
            for pattern in sorted(set(self.value(wanted, action)) - set(self.value(before, action))):
                await bus.allow(keys[1], action, pattern)
                after[action] = sorted([*after.get(action, ()), pattern])
        if not after:
            raise errors.InvalidArgumentError("name at least one grant")
        return after

    def notes(self, keys: Keys, before: Table | None, wanted: Table) -> list[str]:
        text = "a grant stays although the file does not list it; to remove it: holdfast auth disallow"
        return [
            f"{text} {shlex.join([keys[1], action, pattern])}"
            for action in wanted
            for pattern in self.value(before, action)
            if pattern not in self.value(wanted, action)
        ]


async def _refuse_hidden(lookup: Awaitable[object]) -> None:
    """Refuse the name of another team's route or schedule, which would otherwise pass for new."""
    try:
        with suppress(errors.UnknownRouteError, errors.UnknownScheduleError):
            await lookup
    except errors.PermissionDeniedError as error:
        text = "this name is in use on topics for which you have no grant; choose another name"
        raise errors.PermissionDeniedError(text) from error


def _key(name: str, unit: units.Unit, default: Any = None, **more: Any) -> Setting:
    return Setting(name, unit, "", default, **more)


ROUTES = _Routes(
    *(GROUP_SETTINGS[name] for name in ("topics", "exclude", "where")),
    _key("to", units.Name("TOPIC")),
    _key("new_key", units.Unit(), zero="the key stays"),
    GROUP_SETTINGS["dead_letter"]._replace(loss=losses.FAILED),
    _key("start", units.Start(), "latest"),
)
#: The sections, in the order in which they usually depend on each other.
KINDS: dict[str, Kind] = {
    "topics": _Topics(*TOPIC_SETTINGS.values()),
    "schemas": _Schemas(
        _key("mode", units.Choice(enforce=0, warn=1), "enforce"),
        _key("file", units.Unit()),
        _key("document", Json()),
    ),
    "groups": _Groups(*GROUP_SETTINGS.values()),
    "routes": ROUTES,
    "schedules": _Schedules(
        _key("topic", units.Name("TOPIC")),
        _key("cron", units.Unit()),
        _key("every", Interval()),
        _key("timezone", units.Unit(), "UTC"),
        _key("missed", units.Unit(), "once"),
        _key("paused", Flag(), False),
        _key("key", Binary()),
        _key("value", Binary()),
        _key("headers", Headers(), ()),
    ),
    "quotas": _Quotas(
        _key("bytes_per_second", units.Bytes(), 0, zero="there is no limit"),
        _key("requests_per_second", units.Count(), 0, zero="there is no limit"),
        _key("streams", units.Count(), 0, zero="there is no limit"),
    ),
    "grants": _Grants(*(_key(action, units.Names("PATTERN"), ()) for action in get_args(Action))),
}
