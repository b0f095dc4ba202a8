"""Defines the limits of delivery; each has a default that suits a small cluster."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DeliverySettings:
    """Limits how much a broker holds and sends on behalf of readers and consumers."""

    #: A partition delivers at most this many records beyond its floor. Then it pauses until the floor moves.
    max_unacked: int = 50_000
    #: These three limit the members of one group, the groups that have members, and the members on this node.
    max_members_per_group: int = 1_000
    max_groups: int = 10_000
    max_sessions: int = 10_000
    #: At most this many calls of ``Receive`` may hold records of one group.
    max_receivers_per_group: int = 100
    #: After a change of leader, a receiver keeps its partitions for this many seconds, because its tokens
    #: become invalid once a partition has another owner.
    receiver_seat: float = 10.0
    #: A receiver leaves its group after this many seconds without a call of ``Receive``. The first value
    #: applies if the group has other members that could take its partitions, and the second value otherwise.
    receiver_idle_beside_members: float = 0.5
    receiver_idle: float = 2.0
    #: If a caller's lease has expired, and no stream needs its ordered partitions, its receiver stays for the
    #: late acks. It leaves after this many ack timeouts without a call.
    late_ack_timeouts: int = 10
    #: These two limit the topics that one member may name, and the partitions that one group may read.
    max_topics_per_member: int = 64
    max_partitions_per_group: int = 16_384
    #: A member may hold at most this many credits. The broker refuses more, so that the count cannot grow
    #: without bound.
    max_credits: int = 10_000_000
    #: These are the default and the largest payload of one response to a reader.
    default_message_bytes: int = 1 << 20  # Replays are equally fast from 256 KiB to 4 MiB.
    max_message_bytes: int = 4 << 20
    #: These limit the payload in transit to all readers of this node, the payload on one connection, and the
    #: seconds for which a reader may stall while others wait for room.
    max_outgoing_bytes: int = 48 << 20
    max_outgoing_bytes_per_peer: int = 16 << 20
    stalled_after: float = 10.0
    #: A subscribing client may send messages of at most this size.
    max_request_bytes: int = 8 << 20
    #: Responses with decoded records are smaller by default, because each record takes the event loop about 3
    #: us.
    decoded_message_bytes: int = 256 << 10
    #: One read transaction looks at this many index rows at most, so that a reader that skips many records
    #: lets other tasks run.
    max_rows_per_read: int = 4_096
    #: Acks that a caller waits for are batched for this many seconds before they are proposed. This covers
    #: members of protocol 0, and at-most-once groups, whose records are sent only once they are settled.
    commit_delay: float = 0.005
    #: All other acks and nacks are batched for this many seconds, because only ``settled()`` waits for them.
    #: Doubling the delay halves the number of log entries: with 64 records in flight by key, the entries took
    #: 23 % of a leader's event loop at 5 ms, and 11 % at 10 ms.
    settle_delay: float = 0.010
    #: While a member holds records, its confirmations wait this many seconds for a delivery that can carry
    #: them. That saves one message in each round.
    confirmation_delay: float = 0.003
    #: A batch waits this many seconds for enough credits to be sent whole. Otherwise a client that grants one
    #: credit at a time would get the same batch once per record.
    credit_linger: float = 0.010
    #: A waiting reader checks the store at this interval, in seconds. An append wakes the reader, but the
    #: deletion of its topic or an installed snapshot does not.
    idle_check: float = 1.0
    #: A replay waits this many seconds for a leader to confirm where the log ends.
    leader_wait: float = 2.0
    #: A reader waits this many seconds for a damaged batch to be fetched from another node.
    repair_wait: float = 2.0
    #: The cache of decoded batches has this size. It serves members that get single records of a batch.
    batch_cache_bytes: int = 32 << 20
    #: The broker sends heartbeats at this interval, in seconds, until it has told the member the group's
    #: interval.
    first_heartbeat: float = 1.0
    #: At most this many Replay calls run on this node at once.
    max_replays: int = 1_000
    #: A proposal or a read barrier for a session times out after this many seconds.
    call_timeout: float = 5.0
    #: The leader loads this many retry rows in one step, at about 3 us each. A larger group takes several
    #: steps, with a pause of this many seconds between them.
    retries_per_step: int = 2_000
    step_pause: float = 0.002
    #: How long a member keeps its leases after its stream has ended, in seconds.
    rejoin: float = 1.5
    #: How long a member may take to finish its records of a partition that moves, in seconds.
    handover: float = 30.0
