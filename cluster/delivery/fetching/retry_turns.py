"""Lets a group's topics take turns with their due retries. Within a topic, the oldest due retry goes first.

Suppose that 200 newsletters are due, and then a password reset in another topic. The reset is the next retry,
because the newsletters' topic has had the last turn.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.fetch import Pick
from holdfast.cluster.delivery.partition.flow import Flow

#: A group remembers at most this many topics, and as many overtaken retries. Forgetting one costs a turn.
_MOST_REMEMBERED = 4_096


class RetryTurns:
    """Orders the flows that have due retries.

    The oldest retry is overtaken only once. Otherwise two tenants whose rates allow a retry alternately could
    each meet the same topic's turn every time, and their retries in the other topic would starve.
    """

    def __init__(self) -> None:
        self._turn = 0
        #: This has the last turn of each topic, by the topic's id.
        self._last_turns: dict[int, int] = {}
        #: This has the partition and the due time of each retry that was overtaken while it was the oldest.
        self._overtaken: set[tuple[PartitionKey, int]] = set()

    def in_order(self, dues: Mapping[Flow, int]) -> list[Flow]:
        """Return the flows in the order of their turns, given when the next retry of each became due."""
        flows = sorted(dues, key=lambda it: (self._last_turns.get(it.key[0], 0), dues[it]))
        if flows and ((oldest := min(dues, key=dues.__getitem__)).key, dues[oldest]) in self._overtaken:
            flows.remove(oldest)
            flows.insert(0, oldest)
        return flows

    def give_back(self, flow: Flow, offset: int) -> None:
        """Count a retry as overtaken, because its member has released it without a call.

        Otherwise a topic whose turn always comes before a hanging call would never get a retry begun.
        """
        if offset in flow.retrying:
            self._overtaken.add((flow.key, flow.due_us(offset)))

    def note(self, served: Mapping[Flow, Sequence[Pick]], dues: Mapping[Flow, int]) -> None:
        """End the turns of flows, given the retries that they have leased, in the order of their turns."""
        if not served:
            return
        for remembered in (self._last_turns, self._overtaken):
            if len(remembered) >= _MOST_REMEMBERED:
                remembered.clear()
        oldest = min(dues, key=dues.__getitem__)
        if next(iter(served)).key[0] != oldest.key[0]:
            self._overtaken.add((oldest.key, dues[oldest]))
        for flow, picks in served.items():
            self._turn += 1
            self._last_turns[flow.key[0]] = self._turn
            # The flow may have served other tenants only, and then the overtaken retry keeps its right.
            self._overtaken.difference_update((flow.key, flow.due_us(offset)) for offset, _ in picks)
