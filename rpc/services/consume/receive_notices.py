"""Warns the callers of ``Receive``, who have no stream on which the group could send a notice."""

from __future__ import annotations

from holdfast.cluster.delivery.group.shared.messages import pause_notice
from holdfast.cluster.delivery.membership.join_queue import conflict_of_call
from holdfast.cluster.group_definition import Definition, Semantics, conflict
from holdfast.cluster.names import live_group
from holdfast.common.pattern_letters import RepeatWarnings
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.v1 import bus_pb2


class Notices:
    """Makes the warnings of one group, and hands each of them to one call."""

    def __init__(self, name: str, host: GroupHost) -> None:
        self._name = name
        self._host = host
        #: A caller has already been warned that its definition differs from the group's in these fields.
        self._warned_fields: set[str] = set()
        #: The warnings of repeated records, and the definition for which they were made.
        self._repeats: tuple[Definition, RepeatWarnings] | None = None

    def add_to(self, response: bus_pb2.ReceiveResponse) -> bus_pb2.ReceiveResponse:
        """Add the group's latest warning to a response, unless another call has taken it."""
        group = self._host.live.groups.get(self._name)
        if group is not None and group.state.is_paused:
            # Every call gets this notice, or a caller could take an empty response for the end of its work.
            response.notice.CopyFrom(pause_notice(live_group(self._name), is_paused=True))
        elif group is not None and group.state.notice is not None:
            response.notice.CopyFrom(group.state.notice)
            group.state.notice = None
        elif group is not None and group.state.definition.patterns:
            self._warn_of_repeats(group.state.definition, response)
        return response

    def _warn_of_repeats(self, definition: Definition, response: bus_pb2.ReceiveResponse) -> None:
        """Add the warning that a member would log. A caller of Receive does not know the definition."""
        if self._repeats is None or self._repeats[0] != definition:
            made = RepeatWarnings(self._name, definition.topics, definition.exclude, definition.reads)
            self._repeats = definition, made
        for record in (each.record for each in response.records if each.record.headers):
            if text := self._repeats[1].check(record.topic, [(it.name, it.value) for it in record.headers]):
                response.notice.CopyFrom(bus_pb2.Notice(reason="LETTERS_REPEAT", text=text))
                return

    def check_definition(self, request: bus_pb2.ReceiveRequest) -> None:
        """Check that the group's definition fits a call, and warn once of each option that is overruled.

        Raises:
            FailedPreconditionError: the group's semantics are not at-least-once.
            GroupConflictError: the caller cannot work with the group's definition.
        """
        state = self._host.live.groups[self._name].state
        has = state.definition
        if has.semantics != Semantics.AT_LEAST_ONCE:
            raise FailedPreconditionError(
                f"group {self._name!r} is {has.semantics.name.lower().replace('_', ' ')}, and Receive serves "
                "at least once: join it as a member (Subscribe), or use another group"
            )
        if request.HasField("definition") and (differs := conflict(request.definition, has)) is not None:
            if error := conflict_of_call(request.definition, has, implicit=state.implicit):
                raise error
            if (field := differs.metadata["field"]) not in self._warned_fields:
                self._warned_fields.add(field)
                text = "the group's {field} is {group_has}, which overrules {asked} in the call's definition"
                state.notice = bus_pb2.Notice(
                    reason="DEFINITION_DIFFERS", text=text.format(**differs.metadata)
                )
