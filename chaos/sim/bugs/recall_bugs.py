"""Plants bugs in pauses and recalls. The mixes plant them too."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.delivery.group.shared import recalls
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.shared_limits import Limits
from holdfast.v1 import bus_pb2


def _pause_keeps_prefetch() -> AbstractContextManager[None]:
    stock = Limits.is_stricter_than
    return replaced(Limits, "is_stricter_than", lambda new, old: stock(new._replace(is_paused=False), old))


def _pause_dies_with_leader() -> AbstractContextManager[None]:
    """Obey a pause only in a group that this leader has seen running."""
    stock = Notifications.set_paused
    seen_running: set[Notifications] = set()

    def set_paused(self: Notifications, *, is_paused: bool) -> None:
        if not is_paused:
            seen_running.add(self)
        stock(self, is_paused=is_paused and self in seen_running)

    return replaced(Notifications, "set_paused", set_paused)


def _removal_not_recalled() -> AbstractContextManager[None]:
    return replaced(recalls, "after_removal", lambda *_: None)


def _recall_unmarked() -> AbstractContextManager[None]:
    stock = recalls.take_message

    def take_message(*given: Any) -> bus_pb2.SubscribeResponse | None:
        if message := stock(*given):
            message.revoking.is_recall = False
        return message

    return replaced(recalls, "take_message", take_message)


PLANTED = (
    Planted("pause_keeps_prefetch", "a paused group's workers run what they hold", _pause_keeps_prefetch),
    Planted("pause_dies_with_leader", "a new leader ignores a pause", _pause_dies_with_leader),
    Planted("removal_not_recalled", "workers run erased and withdrawn records", _removal_not_recalled),
    Planted("recall_unmarked", "a recall runs the partition hooks", _recall_unmarked),
)
