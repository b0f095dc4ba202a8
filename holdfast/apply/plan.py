"""Works out the changes that a file asks for, and makes them.

A plan is a rehearsal: the cluster's set-up is copied to a broker in memory, and the file is applied there.
The brokers' own rules therefore find the mistakes, and decide which spellings mean the same.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from fnmatch import fnmatchcase
from logging.handlers import BufferingHandler

from holdfast import Client
from holdfast.apply.file import SetupFile
from holdfast.apply.kind import Change, Entries
from holdfast.apply.kinds import KINDS, ROUTES
from holdfast.apply.toml_text import Keys, dotted
from holdfast.errors import FailedPreconditionError, HoldfastError, PermissionDeniedError, UnknownTopicError

#: Opens a client of an empty broker in memory that has the feature level of a cluster.
Scratch = Callable[[Client], AbstractAsyncContextManager[Client]]


async def export(bus: Client, scratch: Scratch) -> tuple[Entries, list[str]]:
    """Return the entries of a cluster, and notes on those that are left out or cannot be applied."""
    present, hidden = await _read(bus, None)
    notes = [f"left out the {section}: {reason}" for section, reason in hidden.items()]
    entries = {}
    for keys, table in present.items():
        if reason := KINDS[keys[0]].why_omitted(table):
            notes.append(f"left out {dotted(keys)}: {reason}")
        else:
            entries[keys] = table
    async with scratch(bus) as empty:
        _, refused = await _rehearse(empty, {}, entries)
    notes += [f"an empty cluster would refuse {dotted(keys)}: {error}" for keys, error in refused.items()]
    return entries, notes


async def plan(bus: Client, file: SetupFile, scratch: Scratch, *, authorise: bool = True) -> list[Change]:
    """Return the changes in an order that works. With ``authorise``, the caller must be allowed to make them.

    Raises:
        ConfigurationError: it lists all problems of the file.
    """
    present, hidden = await _read(bus, file.entries)
    file.problems |= {keys[:1]: hidden[keys[0]] for keys in file.entries if keys[0] in hidden}
    async with scratch(bus) as copy:
        # What cannot be copied, such as the group of a deleted topic, matters only if the file changes it.
        await _rehearse(copy, {}, {k: t for k, t in present.items() if not KINDS[k[0]].why_omitted(t)})
        entries = {keys: table for keys, table in file.entries.items() if keys[0] not in hidden}
        changes, refused = await _rehearse(copy, present, entries)
    for change in changes:
        try:
            kind = KINDS[change.keys[0]]
            with _logged_warnings():  # The rehearsal has collected the same ones.
                change.warnings += kind.warnings(change) + await kind.review(bus, change)
            if authorise:
                await _authorise(bus, change)
        except HoldfastError as error:
            if error.retriable:
                raise
            refused[change.keys] = error
    _report(file, refused)
    file.raise_problems()
    for keys, wanted in entries.items():
        file.notes += KINDS[keys[0]].notes(keys, present.get(keys), wanted)
    return changes


async def make(bus: Client, changes: list[Change], on_made: Callable[[Change], object]) -> None:
    """Make planned changes, unless somebody has changed one of their entries since the plan."""
    present, _ = await _read(bus, {change.keys for change in changes})
    for change in changes:
        if present.get(change.keys) != change.before:
            raise FailedPreconditionError(f"somebody has changed {dotted(change.keys)} in the meantime")
    for change in changes:
        await KINDS[change.keys[0]].write(bus, change.keys, change.before, change.wanted)
        on_made(change)


async def _read(bus: Client, named: Collection[Keys] | None) -> tuple[Entries, dict[str, str]]:
    """Return a cluster's entries, and for each section that it does not show, the reason."""
    present: Entries = {}
    hidden = {}
    for section, kind in KINDS.items():
        try:
            present |= dict(sorted((await kind.read(bus, named)).items()))
        except (PermissionDeniedError, FailedPreconditionError) as error:
            hidden[section] = str(error)
    return present, hidden


async def _rehearse(
    bus: Client, present: Entries, entries: Entries
) -> tuple[list[Change], dict[Keys, HoldfastError]]:
    """Write the entries. A refused one is tried again after the others, on which it may depend."""
    changes, waiting = [], _ordered(entries)
    while True:
        refused = {}
        for keys in waiting:
            kind, before, wanted = KINDS[keys[0]], present.get(keys), entries[keys]
            if before is not None and before | wanted == before and not kind.why_omitted(before):
                continue
            try:
                kind.check(before, wanted)
                with _logged_warnings() as records:
                    after = await kind.write(bus, keys, before, wanted)
            except HoldfastError as error:
                refused[keys] = error
                continue
            if after != before:
                changes.append(Change(keys, before, wanted, after, [each.getMessage() for each in records]))
        if len(refused) == len(waiting):
            return changes, refused
        waiting = list(refused)


def _ordered(entries: Entries) -> list[Keys]:
    """Sort entries by kind. A route comes after those that read its target, so that they miss no copy."""
    routes = {keys: table for keys, table in entries.items() if keys[0] == "routes"}
    ordered = [keys for keys in entries if keys not in routes]
    while routes:
        sources = {source for table in routes.values() for source in ROUTES.value(table, "topics")}
        last = [k for k, t in routes.items() if not any(fnmatchcase(str(t.get("to")), s) for s in sources)]
        for keys in last or list(routes):
            ordered.append(keys)
            del routes[keys]
    return sorted(ordered, key=lambda keys: list(KINDS).index(keys[0]))


async def _authorise(bus: Client, change: Change) -> None:
    for resource, *actions in KINDS[change.keys[0]].needs(change):
        with suppress(FailedPreconditionError):  # Brokers that cannot answer have no grants.
            answers = [await bus.check_access("", action, resource.replace("?", "*")) for action in actions]
            if not any(answer.allowed for answer in answers):
                raise PermissionDeniedError(answers[0].explanation)


def _report(file: SetupFile, refused: dict[Keys, HoldfastError]) -> None:
    """Add refusals to a file's problems, except those that may only follow from another problem."""
    incomplete = {keys[:-1] for keys in file.problems}
    for keys, error in refused.items():
        entry, message, topic = file.entries[keys], str(error), error.metadata.get("topic", "")
        settings, field = KINDS[keys[0]].settings, error.metadata.get("field", "").removeprefix("limits.")
        at_fault = [key for key in entry if field in (settings[key].name, settings[key].field)]
        if isinstance(error, UnknownTopicError):
            if ("topics", topic) in refused:
                continue
            at_fault = [k for k, v in entry.items() if topic in (v if isinstance(v, list) else [v])]
            message = f"neither the file nor the cluster has a topic {topic!r} that you may see"
        if at_fault or keys not in incomplete:
            file.problems[*keys, *at_fault[:1]] = message


@contextmanager
def _logged_warnings() -> Iterator[list[logging.LogRecord]]:
    logger, handler = logging.getLogger("holdfast.client"), BufferingHandler(1_000)
    handler.setLevel(logging.WARNING)
    logger.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logger.removeHandler(handler)
