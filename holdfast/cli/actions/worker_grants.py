"""Works out the least grants with which a worker runs."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from holdfast import Grant
from holdfast.cli.output.printing import note
from holdfast.errors import UnknownGroupError, UnknownTopicError

if TYPE_CHECKING:
    import holdfast


async def plan_grants(
    bus: holdfast.Client,
    identity: str,
    group: str,
    topics: Sequence[str],
    dead_letter: str,
    publishes: Sequence[str],
    timeout: float,
) -> list[Grant]:
    """Return the grants for a worker of a group, and warn where they allow too much or too little.

    Args:
        topics: what the worker reads, beside the topics in the group's definition.

    Raises:
        UnknownGroupError: the group does not exist, and no topic is named.
    """
    try:
        definition = (await bus.group(group, timeout=timeout)).definition
    except UnknownGroupError:
        definition = None
    if definition is not None:
        topics = [*definition.topics, *definition.patterns, *topics]
    if not topics:
        raise UnknownGroupError(
            f"group {group!r} is not defined yet: name the topics that it reads with --topic"
        )
    if dead_letter:
        publishes = [dead_letter, *publishes]
        try:
            await bus.topic(dead_letter, timeout=timeout)
        except UnknownTopicError:
            note(
                f"the worker may not create its dead-letter topic: run `holdfast topic create {dead_letter}`"
            )
        if definition is not None and definition.dead_letter != dead_letter:
            allow = shlex.join(["holdfast", "auth", "allow", identity, "manage", f"group:{group}"])
            note(
                "the worker may not change its group, so its handler's retry and dead_letter will have no "
                f"effect: put them into the set-up file, or run `{allow}`"
            )
    # Grants support neither exclusions nor the wildcard `?`, so a grant that covers a group's pattern can
    # allow more topics than the group reads.
    excess = list(definition.exclude or ()) if definition is not None and definition.patterns else []
    excess += [f"all of {name.replace('?', '*')}" for name in topics if "?" in name]
    if excess:
        note(
            f"warning: the grants also let {identity} read {', '.join(excess)}, which is more than group "
            f"{group} reads. To avoid that, give the group named topics or narrower patterns, run this "
            "command again, and then remove the wider grants with `holdfast auth disallow`"
        )
    grants = [Grant(identity, "consume", f"group:{group}")]
    grants += [Grant(identity, "consume", f"topic:{name.replace('?', '*')}") for name in topics]
    grants += [Grant(identity, "publish", f"topic:{name}") for name in publishes]
    return list(dict.fromkeys(grants))
