"""Decides which grants a caller needs to read through a group, or to define one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from holdfast.cluster.group_definition import Definition
from holdfast.cluster.state.group_view import stored
from holdfast.rpc.access.policy import HELD, WRITE_TRAIL, Need, Policy
from holdfast.rpc.node.bridge import Repaired
from holdfast.storage import groups
from holdfast.storage.port import Reader, Store
from holdfast.v1 import bus_pb2


class MemberAccess:
    """Checks one call that reads through a group; the arguments are those of ``to_consume``."""

    def __init__(
        self,
        policy: Policy,
        store: Store,
        group: str,
        topics: Sequence[str],
        wanted: bus_pb2.GroupDefinition | None,
    ) -> None:
        self._policy = policy
        self._store = store
        self._asked = group, topics, wanted
        self._checked: Definition | None = None

    async def demand(self, repaired: Repaired, timeout: float) -> None:
        """Require the grants for joining. Even without ``auth.required`` this protects the audit topic.

        A leader on which the group's row is damaged stops, so that another broker can serve the group.

        Raises:
            PermissionDeniedError, UnauthenticatedError: the caller lacks a grant.
        """
        await self._policy.demand(await repaired(self._needs, timeout))
        if (held := HELD.get()) is not None:
            held.again = self._needs  # The group may be redefined while the call lasts.

    def covers(self, definition: Definition) -> bool:
        """Tell whether the member may be sent records of this definition without another ``check``."""
        return definition is self._checked or not self._policy.required

    def check(self, definition: Definition) -> None:
        """Check the grants again if the group has another definition now. Call this before each fetch.

        Raises:
            PermissionDeniedError, UnauthenticatedError: the caller lacks a grant.
        """
        if self.covers(definition):
            return
        for need in self._needs():
            if not self._policy.may(need) and (error := self._policy.refuse(need)):
                raise error
        self._checked = definition

    def _needs(self) -> list[Need]:
        with self._store.read() as reader:
            return to_consume(reader, *self._asked)


def to_consume(
    reader: Reader, group: str, topics: Iterable[str], wanted: bus_pb2.GroupDefinition | None
) -> list[Need]:
    """Return the grants that a member needs for its group, and for each topic and pattern that it reads.

    Args:
        topics: the topics that a member without a definition names.
        wanted: the member's definition, which applies if the group is missing or only implicitly defined.
    """
    needs = [Need("consume", "group", group)]
    row = groups.read(reader, group)
    about = None if row is None else stored(row)
    if about is not None and about.HasField("definition") and not about.implicit:
        # Require a grant that nobody has, so that such a group is refused. Earlier releases let a group store
        # the audit topic as its dead-letter topic if `auth.required` was off.
        if about.definition.dead_letter_topic == WRITE_TRAIL.name:
            needs.append(WRITE_TRAIL)
        return needs + _to_read(about.definition)
    if wanted is not None and wanted.dead_letter_topic:
        needs.append(Need("publish", "topic", wanted.dead_letter_topic))
    named = list(topics)
    if wanted is not None:
        needs += _to_read(wanted)
    elif not named and about is not None:
        needs += _to_read(about.definition)
    return needs + [Need("consume", "topic", topic) for topic in named]


def to_define(policy: Policy, group: str, definition: Definition) -> Iterator[Need]:
    """Yield the grants needed to define a group, which lets members read topics and writes dead letters."""
    yield Need("manage", "group", group)
    dead = definition.dead_letter_topic
    # Dead letters are copies, so a caller that may read them must also be allowed to read the originals.
    reads_copies = bool(dead) and policy.may(Need("consume", "topic", dead))
    for name in (*definition.topics, *definition.patterns):
        need = Need("consume", "topic", name)
        yield need if reads_copies else _or_manage(policy, need)
    if dead:
        yield _or_manage(policy, Need("publish", "topic", dead))


def _to_read(definition: bus_pb2.GroupDefinition) -> list[Need]:
    # Patterns are checked like names. Only a grant's `*` can match a pattern's `*` or `?`, so a grant that
    # matches the pattern's text covers every topic that the pattern matches.
    return [Need("consume", "topic", name) for name in (*definition.topics, *definition.patterns)]


def _or_manage(policy: Policy, need: Need) -> Need:
    if need == WRITE_TRAIL:
        return need
    other = need._replace(action="manage")
    return other if not policy.may(need) and policy.may(other) else need
