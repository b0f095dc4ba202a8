"""Plants bugs in named replays."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.client.consuming.membership import Membership
from holdfast.client.handlers.scheduling.slots import Slots
from holdfast.cluster.delivery.group.send.limits import GroupLimits
from holdfast.cluster.delivery.group.store import loading
from holdfast.cluster.delivery.log import group_rows, replay_windows
from holdfast.cluster.delivery.log.group_rows import GroupRows
from holdfast.cluster.names import replay_of
from holdfast.cluster.state import replay_ops
from holdfast.cluster.state.flow_rules import FlowEdit
from holdfast.cluster.state.replay_coverage import Coverage, settled_part
from holdfast.rpc.services.groups import replays
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2


def _drops_the_last() -> AbstractContextManager[None]:
    def shortened(*args: Any) -> Coverage:
        part = settled_part(*args)
        return part._replace(end=max(part.end - 1, part.start))

    return replaced(replay_ops, "settled_part", shortened)


def _passes_the_group() -> AbstractContextManager[None]:
    def window_of(*args: Any) -> log_pb2.ReplayWindow:
        window = replay_windows.window_of(*args)
        window.ends[:] = [end + 5 for end in window.ends]
        return window

    return together(
        replaced(replays, "window_of", window_of),
        replaced(replay_ops, "settled_part", lambda *args: Coverage(args[-2], args[-1], {})),
    )


def _progress_in_memory() -> AbstractContextManager[None]:
    stock = FlowEdit.write
    return replaced(FlowEdit, "write", lambda self: None if replay_of(self.group) else stock(self))


def _begins_again() -> AbstractContextManager[None]:
    stock = FlowEdit.first_settled

    def read_group(reader: Reader, name: str) -> GroupRows | None:
        rows = group_rows.read_group(reader, name)
        for flow in rows.flows.values() if rows is not None and replay_of(name) else ():
            flow.floor = 0
        return rows

    return together(
        replaced(loading, "read_group", read_group),
        replaced(
            FlowEdit, "first_settled", lambda self, at: None if replay_of(self.group) else stock(self, at)
        ),
    )


def _own_slots() -> AbstractContextManager[None]:
    return replaced(Slots, "has_room", lambda self, core: len(core.calls) < self.limit)


PLANTED = (
    Planted("replay_drops_the_last", "a replay ends one record too early", _drops_the_last),
    Planted("replay_passes_the_group", "a replay delivers unsettled records", _passes_the_group),
    Planted(
        "replay_counts_nothing",
        "a replay reports handled records as filtered",
        lambda: replaced(FlowEdit, "note_outcome", lambda *_, **__: None),
    ),
    Planted("replay_in_memory", "the progress of a replay is not in the log", _progress_in_memory),
    Planted(
        "replay_unmarked",
        "replayed records lack their mark",
        lambda: replaced(Membership, "replay", property(lambda self: None)),
    ),
    Planted("replay_own_slots", "a replay does not share the handler's concurrency", _own_slots),
    Planted(
        "replay_ignores_rate",
        "sent records do not count against the rate",
        lambda: replaced(GroupLimits, "sent", lambda self, session, fetched: None),
    ),
    Planted("replay_begins_again", "a new leader begins a replay again, and the log lets it", _begins_again),
)
