"""Describes the health of a client's connection to its brokers."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ClientHealth:
    """Describes a client's state. Counters start when the client is opened.

    Attributes:
        buffered_bytes: the size of the records that wait for their acknowledgement.
        waiting_records: the number of these records.
        retries: the number of retried calls and restarted streams.
        refusals: how often a broker refused records because of overload or a quota.
        paused_seconds: the pauses that brokers requested, summed over topics.
        circuit_openings: how often the client avoided a broker that kept failing.
        left_alone: the addresses of the brokers that the client avoids now.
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
