"""Holds what brokers have told a member about its group."""

from __future__ import annotations

from dataclasses import dataclass, field

from holdfast.client.consuming.record_states import Place
from holdfast.v1 import bus_pb2


@dataclass(slots=True)
class GroupView:
    """Holds the facts of the last Welcome, Assignment and Committed."""

    #: The group's definition, which is None until the first welcome.
    definition: bus_pb2.GroupDefinition | None = None
    #: Names this connection in transactions; empty between connections.
    session: str = ""
    #: Transactions settle the records instead of acks.
    by_transaction: bool = False
    is_ordered_by_key: bool = False
    selects_copies: bool = False
    heartbeat_s: float = 1.0
    #: The group's limit on a lease's age. With 0, no record is ever overdue.
    max_lease_ms: int = 0
    #: The broker allows acks to be collected for this many seconds after the last Settle.
    ack_interval: float = 0.0
    compacted_topics: frozenset[str] = frozenset()
    missing_topics: frozenset[str] = frozenset()
    dropped_topics: frozenset[str] = frozenset()
    #: Where delivery of each partition began.
    starts: dict[Place, int] = field(default_factory=dict)
    committed: dict[Place, int] = field(default_factory=dict)
