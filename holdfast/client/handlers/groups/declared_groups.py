"""Works out the groups that workers would define, without starting a handler. No I/O except the log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from holdfast.client.handlers.definition.shared_member import AGREED, combine
from holdfast.client.handlers.definition.subscriber import AnyHandler, Options
from holdfast.client.handlers.groups.group_changes import combined
from holdfast.client.model.groups import Start, from_definition, settings_in
from holdfast.errors import GroupConflictError
from holdfast.settings.groups import GROUP_SETTINGS

#: The names of the settings that ``subscriber`` has no option for. A handler's patterns are among its topics.
NOT_FOR_HANDLERS = frozenset(
    name for name in GROUP_SETTINGS if name != "patterns" and name.split(".")[0] not in Options.__slots__
)
#: A definition does not show these settings when they are off, but a handler's `where=""` is a choice too.
_CAN_BE_OFF = tuple(name for name, each in GROUP_SETTINGS.items() if each.feature and name != "exclude")


class DeclaredGroup(NamedTuple):
    """Holds what the handlers of a group ask for.

    Attributes:
        handlers: the handlers' names, for messages.
        settings: the values that the handlers set, by the names of their settings.
        start: the start as a handler wrote it. Its value in ``settings`` is resolved, or missing.
    """

    handlers: str
    settings: dict[str, Any]
    start: Start | None


def declared_groups(workers: Iterable[Sequence[AnyHandler]]) -> dict[str, DeclaredGroup]:
    """Return the groups of some workers' handlers by name. The first handler that sets an option decides it.

    Raises:
        GroupConflictError: the handlers of a group differ in semantics, ordering or filter.
    """
    members = defaultdict(list)
    for handlers in workers:
        for member in combine(handlers):
            members[member.options.group].append(member)
    return {group: _declare(group, team) for group, team in members.items()}


def _declare(group: str, team: Sequence[AnyHandler]) -> DeclaredGroup:
    names = ", ".join(dict.fromkeys(each.name for each in team))
    for option in AGREED:
        chosen = (getattr(each.options, option) for each in team)
        if len({str(value).strip() for value in chosen if value is not None}) > 1:
            raise GroupConflictError(
                f"group {group}: {names} must have the same {option}",
                metadata={"group": group, "field": option},
            )
    values = settings_in(from_definition(combined([each.options.definition(0) for each in team])))
    for name in _CAN_BE_OFF:
        if values[name] is None:
            values[name] = _first(team, name)
    settings = {name: value for name, value in values.items() if value not in (None, ())}
    return DeclaredGroup(names, settings, _first(team, "start"))


def _first(team: Sequence[AnyHandler], option: str) -> Any:
    return next((value for each in team if (value := getattr(each.options, option)) is not None), None)
