"""Decides what happens to a stream's records when it ends, falls silent, or is replaced.

A returning member has not died if it is evidently the same process: it claims records, or it is not static
and so gets a new id in each process. Only a static member that returns without records may have crashed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice

from holdfast.cluster.delivery.fetching.scheduler import Effort, take_up
from holdfast.cluster.delivery.group.join.blame import Suspects
from holdfast.cluster.delivery.group.join.claim_order import keep_in_order
from holdfast.cluster.delivery.group.shared import messages
from holdfast.cluster.delivery.group.shared.context import GroupContext
from holdfast.cluster.delivery.group.shared.partitions import GroupPartition, GroupPartitions
from holdfast.cluster.delivery.membership.hello import Held
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.cluster.delivery.partition.outcomes import Charged
from holdfast.common.offset_runs import Range, count
from holdfast.storage import rewrites, topics, views
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.partitions import load_batch, read_state
from holdfast.storage.port import Reader
from holdfast.v1 import bus_pb2

#: The budget of one hello (``Effort``) ends before this many batches.
_MAX_LOADED = 4_000


def give_up(
    partitions: Iterable[GroupPartition],
    holder: Holder,
    suspects: Suspects,
    *,
    now: float | None = None,
    through: int | None = None,
) -> Iterator[tuple[GroupPartition, Charged]]:
    """End a holder's leases, and yield the records to charge; leases end only as the caller iterates.

    Args:
        suspects: the offsets to charge in each partition.
        now: leases that were extended beyond this time stay. With None, extensions are ignored.
        through: the highest lease number to end, or None for all leases.
    """
    if not holder.in_flight:
        return
    for partition in list(partitions):
        for charged in partition.flow.drop_member(
            holder, suspects.get(partition.key, ()), now=now, through=through
        ):
            yield partition, charged


def resume(
    context: GroupContext,
    partitions: GroupPartitions,
    session: Session,
    *,
    is_gathering: bool,
    was_awaited: bool,
) -> list[bus_pb2.Holding]:
    """Restore a returning member's leases on the records that it works on; return those that it keeps.

    Args:
        was_awaited: no other member has been sent the records while this one was away.

    Raises:
        DamagedRowError: with ``is_gathering`` only: a batch is damaged on this node.
            Otherwise its records are handed out again, once it is repaired.
    """
    if not session.hello.holding:
        return []
    kept: list[bus_pb2.Holding] = []
    effort = Effort()
    with context.read() as reader:
        for held in session.hello.holding:
            partition = partitions.named(held.topic, held.partition)
            if partition is not None and partition.owner in ("", session.member):
                try:
                    resent_below = 0 if was_awaited else partition.flow.seen
                    ranges = _hold(context, reader, partition, held, session, effort, is_gathering)
                    ranges = keep_in_order(
                        context.cache, reader, partition.flow, session, held.ranges, ranges, resent_below
                    )
                    kept += [messages.holding(partition, ranges)] if ranges else []
                except DamagedRowError:
                    if is_gathering:
                        raise
    return kept


def count_settled(partitions: GroupPartitions, holding: Iterable[Held]) -> int:
    """Count the claimed records that the group has settled."""
    return sum(
        end - first - count(partition.flow.window.open_ranges(first, end))
        for held in holding
        if (partition := partitions.named(held.topic, held.partition))
        for first, end in held.ranges
    )


def claimed_keys(partitions: GroupPartitions, holding: Iterable[Held]) -> Callable[[Reader], None]:
    """Return a function that loads the batches whose keys ``resume`` will read. Any thread may call it."""
    claims = [
        (partition.key, *claimed)
        for held in holding
        if (partition := partitions.named(held.topic, held.partition))
        and isinstance(partition.flow, KeyedFlow)
        for claimed in held.ranges
    ][:_MAX_LOADED]

    def rows(reader: Reader) -> Iterator[IndexRow]:
        for key, first, end in claims:
            if state := read_state(reader, *key):
                yield from rewrites.rows_between(
                    reader, *key, max(first, state.start_offset), min(end, state.next_offset)
                )

    def load(reader: Reader) -> None:
        with suppress(DamagedRowError):  # ``resume`` reports it.
            for row in islice(rows(views.raising_outline(reader)), _MAX_LOADED):
                if row.length and row.chunk is None:
                    load_batch(reader, row)

    return load


def load_claimed_rows(reader: Reader, holding: Sequence[Held]) -> None:
    """Load the index rows among which a new leader will search for removed records between these claims."""
    reader = views.raising_outline(reader)
    with suppress(DamagedRowError):  # The group reports it when it reads these rows.
        for held in holding:
            topic = topics.find(reader, held.topic)
            if topic and held.ranges and (state := read_state(reader, topic.id, held.partition)):
                # The search also covers the offsets just before the first claim.
                first = max(held.ranges[0][0] - 1, state.start_offset)
                end = min(held.ranges[-1][0], state.rewrites.removed_below)
                rows = rewrites.rows_between(reader, topic.id, held.partition, first, end)
                deque(islice(rows, _MAX_LOADED // len(holding)), maxlen=0)


def continue_calls(partitions: GroupPartitions, session: Session, now: float) -> None:
    """Time a returning member's calls anew, except for its oldest, which frequent forks must not hide."""
    if session.hello.holding:
        session.holder.lease_times.note(0, now)
        if before := session.earlier and session.earlier.holder:
            leases = ((it.key, lease) for it in partitions for lease in it.flow.leases.of(before))
            calls = (
                (key, it.first, began) for key, it in leases if (began := before.began(key, it)) is not None
            )
            session.holder.resumed = min(calls, key=lambda call: call[2], default=None)


def died(session: Session, earlier: Session) -> bool:
    """Tell whether a member may have crashed on a record: it is static, and returns as a new process."""
    fixed = session.hello.grace_ms is not None
    return fixed and not (session.hello.holding or session.hello.welcomed or earlier.blameless)


def _hold(
    context: GroupContext,
    reader: Reader,
    partition: GroupPartition,
    held: Held,
    session: Session,
    effort: Effort,
    is_gathering: bool,
) -> list[Range]:
    before = None if session.earlier is None else session.earlier.holder
    return take_up(
        reader,
        partition.flow,
        session.holder,
        held.ranges,
        context.cache,
        context.stamp_us(),
        before,
        ahead=context.limits.max_settled_ahead,
        effort=effort,
        is_gathering=is_gathering,
        attempts=held.attempts,
    )
