"""Defines the limits of delivery; each has a default that suits a small cluster."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DeliverySettings:
    """Limits how much a broker holds and sends on behalf of readers and consumers."""

    #: Records of a partition handed out beyond its gap-free acked prefix; at the
    #: bound that partition's delivery pauses until the prefix moves.
    max_unacked: int = 50_000
    #: Members of one group, groups with members, and members on this node.
    max_members_per_group: int = 1_000
    max_groups: int = 10_000
    max_sessions: int = 10_000
    #: Calls of ``Receive`` that may have records of one group.
    max_receivers_per_group: int = 100
    #: The partitions of such a call wait for it so long after a change of leader, in seconds: with another
    #: owner the tokens of its records are worth nothing.
    receiver_seat: float = 10.0
    #: Members that a leader keeps for such calls leave when nobody has called for so long, in seconds: in
    #: groups with other members, which could serve their partitions, and in others.
    receiver_idle_beside_members: float = 0.5
    receiver_idle: float = 2.0
    #: Topics one member may name, and partitions one group may read.
    max_topics_per_member: int = 64
    max_partitions_per_group: int = 16_384
    #: Credits a member may hold; more is refused, so that a count cannot run away.
    max_credits: int = 10_000_000
    #: Payload of one response: what a reader gets by default, and may ask for.
    default_message_bytes: int = 1 << 20  # from 256 KiB to 4 MiB replays are equally fast
    max_message_bytes: int = 4 << 20
    #: Payload on its way to all readers of this node, to those on one connection,
    #: and how long one may stand still while others wait for room, in seconds.
    max_outgoing_bytes: int = 48 << 20
    max_outgoing_bytes_per_peer: int = 16 << 20
    stalled_after: float = 10.0
    #: One message of a subscription's client.
    max_request_bytes: int = 8 << 20
    #: The default for decoded records, which take the event loop about 3 us each.
    decoded_message_bytes: int = 256 << 10
    #: Index rows looked at in one read transaction, so that a reader that skips
    #: a long stretch lets others run.
    max_rows_per_read: int = 4_096
    #: How long acks are batched before they are proposed, in seconds: those of members of protocol 0, and
    #: those that somebody waits for (at most once, records are sent when they are settled).
    commit_delay: float = 0.005
    #: The same for all else that members of defined groups settle: nobody waits for it but ``settled()``.
    #: Twice the delay halves the entries, which cost three brokers more than what is in them: with 64
    #: records in flight by key they took 23 % of a leader's event loop at 5 ms, and 11 % at 10 ms.
    settle_delay: float = 0.010
    #: How long a member that has records out is not told what became durable, in seconds: the next
    #: delivery carries it, which costs both sides one message less in each round.
    confirmation_delay: float = 0.003
    #: How long a batch waits for credits enough to be sent whole, in seconds; a
    #: client that grants one record at a time would otherwise be sent the same
    #: batch once per record.
    credit_linger: float = 0.010
    #: A reader that waits looks again this often, in seconds: appends wake it,
    #: the deletion of its topic and an installed snapshot do not.
    idle_check: float = 1.0
    #: How long a replay waits for a leader to say where the log ends, in seconds.
    leader_wait: float = 2.0
    #: How long a reader that met a damaged batch waits until it is fetched from another node, in seconds.
    repair_wait: float = 2.0
    #: Decoded batches kept for members that are handed single records of them.
    batch_cache_bytes: int = 32 << 20
    #: The broker's heartbeat interval until a member has been told the group's, in seconds.
    first_heartbeat: float = 1.0
    #: Concurrent Replay calls on this node.
    max_replays: int = 1_000
    #: Bound of one proposal or barrier made on behalf of a session, in seconds.
    call_timeout: float = 5.0
    #: How long a member keeps its leases after its stream has ended, in seconds.
    rejoin: float = 1.5
    #: How long a member may take to finish its records of a partition that moves, in seconds.
    handover: float = 30.0
