"""How well a client gets on with its brokers, as it tells its program."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ClientHealth:
    """What waits, what was refused, who is left alone; counted since the client was opened.

    Attributes:
        buffered_bytes: of records that wait for their acknowledgement.
        waiting_records: how many those are.
        retries: tries again of calls, and streams begun again.
        refusals: times that a broker had no room for records, or a quota none.
        paused_seconds: for how long brokers have asked for a pause, added up over topics.
        circuit_openings: how often a broker was left alone for a while, because it failed.
        left_alone: addresses of brokers that are left alone now.
        history_changes: how often the client found its cluster restored, recovered or replaced.
    """

    buffered_bytes: int = 0
    waiting_records: int = 0
    retries: int = 0
    refusals: int = 0
    paused_seconds: float = 0.0
    circuit_openings: int = 0
    left_alone: tuple[str, ...] = ()
    history_changes: int = 0
