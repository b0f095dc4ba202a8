"""Runs one fetch for a member: reads the records that it may have, leases them, and packs them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice, repeat, takewhile
from typing import Protocol

from holdfast.cluster.delivery.fetching.fetched import Fetched, Pick, as_slices, cut, is_small_part
from holdfast.cluster.delivery.fetching.suspects import Suspect, SuspectSearch
from holdfast.cluster.delivery.log.batch_cache import BatchCache, Columns
from holdfast.cluster.delivery.log.reading import PartitionRef, read_step
from holdfast.cluster.delivery.log.slices import Slice
from holdfast.cluster.delivery.partition.fair_flow import FairFlow
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.flow_events import (
    Cold,
    Exhausted,
    FlowEvent,
    PauseChanged,
    Trimmed,
    Vanished,
)
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder
from holdfast.cluster.delivery.partition.ordered_flow import OrderedFlow
from holdfast.cluster.delivery.partition.outcomes import Run, Single
from holdfast.cluster.delivery.partition.unordered_flow import UnorderedFlow
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.group_definition import Definition, Semantics
from holdfast.common import redrives
from holdfast.common.pattern_letters import NESTED_MARK
from holdfast.storage import partitions
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.partitions import PartitionState
from holdfast.storage.port import Reader

#: How many records one call may pass over before it lets other tasks run.
MOST_LOOKED_AT = 16_384
#: Finding a record's tenant costs as much as passing over this many records.
_TENANT_LOOKS = 4
#: Ranges of released records that are shorter than this are combined into one sparse batch.
_SHORT_RUN = 64
#: Read ahead and join small batches up to this many records, even if the member has fewer credits.
_MIN_AHEAD = 32
#: If another member died or fell silent with some records, a handler holds at most this many of them. A
#: handler with a higher concurrency may hold as many as it handles at once.
_FEW_LOST = 16


class Skips(Protocol):
    """Describes how a group skips records; see ``group/skipping.py``."""

    def judges(self, flow: Flow, state: PartitionState) -> bool:
        """Tell whether the group may skip unread records, so that each must first be checked (judged)."""
        ...

    def pass_removed(self, reader: Reader, flow: Flow, state: PartitionState, now: float) -> bool:
        """Settle the records that were removed behind the cursor, and tell whether there were any."""
        ...

    def judge_next(self, reader: Reader, flow: Flow, now: float) -> int | None:
        """Raise ``flow.judged`` within the batch at the cursor, and return the cost.

        Return 0 if judging must wait for a reload of the group, and None if it must wait for the budget.
        """
        ...


class Delivering(Protocol):
    """Describes the parts of a group that the scheduler uses."""

    @property
    def search(self) -> SuspectSearch:
        """Return the state of the search for a record that kills members."""
        ...

    @property
    def definition(self) -> Definition: ...

    @property
    def settings(self) -> DeliverySettings: ...

    @property
    def skips(self) -> Skips:
        """Return the object that settles the records that are not to be delivered."""
        ...

    @property
    def busy_flows(self) -> Sequence[Flow]:
        """Return the flows of all members; idle flows may be left out."""
        ...

    def flows_of(self, holder: Holder) -> Sequence[Flow]:
        """Return the flows that may serve a member now, in a stable order; idle flows may be left out."""
        ...

    def queue_event(self, event: FlowEvent) -> None:
        """Queue an event for later. It comes during a fetch, so flows and members must not change."""
        ...


class Selection:
    """Selects the records for one call of ``next_delivery``.

    Records are read before they are leased, because reading may fail.

    Args:
        room: the message's limit in bytes.
        lingered: the deadline of a batch that already waits for credits, if there is one.
    """

    def __init__(
        self,
        reader: Reader,
        group: Delivering,
        holder: Holder,
        cache: BatchCache,
        room: int,
        now: float,
        stamp_us: int,
        lingered: float | None,
    ) -> None:
        self._reader = reader
        self._group = group
        self._skips = group.skips
        self._holder = holder
        self._cache = cache
        self._room = room
        self._now = now
        self._stamp_us = stamp_us
        self._lingered = lingered
        self._looked_at = 0
        self._came_to_due = False  # The cursor has reached a failed record that is due.
        # If true, the current flow's records are checked for skipping before the cursor passes them.
        self._judging = False
        self._end = 0  # The current flow's log ends at this offset.
        self._lease = holder.lease + 1
        #: At most this many records of one key are sent together: just below a slot's share of the prefetch.
        #: That leaves room for other keys, which keep the other slots busy.
        self._longest_run = (holder.credits + holder.in_flight) // holder.concurrency - 1
        self._fetched = Fetched()
        #: A client that cannot read sparse batches gets the stored batches of the picked records, which are
        #: kept here.
        self._stored: dict[Columns, bytes] = {}
        #: These retries will be packed together with their flow's first attempts. Their bytes are reserved
        #: until then.
        self._retries: dict[Flow, list[Pick]] = {}
        self._reserved = 0
        # If true, some records must wait, because retries fill their flow's part of the delivery.
        self._has_more = False

    # -- all flows ----------------------------------------------------------

    def with_known_keys(self, flows: Sequence[Flow]) -> Sequence[Flow]:
        """Read the archived keys of the records that members hold, and return the flows that may deliver."""
        # If tenants have a limit, one unread key holds up all flows: its record may belong to any tenant, and
        # a tenant's limit covers all partitions of the group.
        is_limited = self._group.definition.tenant_concurrency > 0
        waiting = set()
        for flow in self._group.busy_flows if is_limited else flows:
            if isinstance(flow, KeyedFlow) and flow.unknown_keys:
                try:
                    if state := partitions.read_state(self._reader, *flow.key):
                        flow.learn_keys(partial(self._cache.at, self._reader, *flow.key), state.start_offset)
                except NotLoadedError as miss:
                    self._group.queue_event(Cold(flow, miss.chunk))
                    waiting.add(flow.key)
        if not waiting:
            return flows
        return () if is_limited else [flow for flow in flows if flow.key not in waiting]

    def with_suspects(self, flows: Sequence[Flow]) -> list[Flow]:
        """Return the flows that have a suspect for the member now."""
        found = []
        for flow in flows:
            # A new leader can send a suspect only once the cursor has passed it. Advance the cursor now,
            # before other records use up the member's credits.
            if not isinstance(flow, OrderedFlow) and flow.cursor < flow.retrying.top and self._look_at(flow):
                with suppress(NotLoadedError, DamagedRowError):  # ``from_all`` reports these errors.
                    self._pass_begun(flow)
            if flow.due_suspects(self._holder, self._stamp_us):
                found.append(flow)
        return found

    def _pass_begun(self, flow: Flow) -> None:
        """Move the cursor to the next record that is neither settled, leased nor failed."""
        if isinstance(flow, UnorderedFlow):
            flow.front()
        while isinstance(flow, KeyedFlow) and flow.has_begun(at := flow.cursor):
            if at >= min(flow.retrying.top, self._end) or self._looked_at >= MOST_LOOKED_AT:
                break
            columns = self._columns(flow, at)
            stop = min(flow.window.next_open(at + 1), columns.end)
            if isinstance(flow, FairFlow):
                flow.read_on(columns.tenants(flow.fair_by), stop)
            else:
                flow.pick(columns, stop, self._holder, self._lease, 1, 1)
            self._looked_at += 1

    def suspects(self, chosen: Iterable[Suspect]) -> Fetched | None:
        """Lease suspects as a delivery of their own; return None if none can be sent now."""
        holder, search = self._holder, self._group.search
        for it in chosen:
            try:
                if self._look_at(it.flow) and it == search.next_of(it.flow, holder, self._stamp_us, it.width):
                    self._pick_one(it.flow, it.offset)
                    search.add(holder, it, self._now, self._stamp_us)
            except NotLoadedError as miss:
                self._group.queue_event(Cold(it.flow, miss.chunk))
            except DamagedRowError:
                if not self._retries:
                    raise
            if holder.alone or holder.credits <= 0 or self._left <= 0:
                break
        if not self._retries:
            return None
        self._fetched.is_suspect = holder.alone and holder.is_isolated
        # This flag makes the handler start its batch at once, as no more records will follow.
        self._fetched.has_backlog = True
        return self._done()

    def from_all(self, flows: Sequence[Flow]) -> Fetched | None:
        """Lease retries up to their share of the member, then first attempts, then further retries."""
        holder, share = self._holder, self._holder.share
        failing = [flow for flow in flows if len(flow.retrying)]
        if failing:
            self._lease_retries(failing, share.owed(holder.in_flight, holder.credits), flows)
        self._lease_first_attempts(flows)
        if (
            failing
            and not self._has_more
            and holder.linger_until is None
            and self._looked_at < MOST_LOOKED_AT
        ):
            # A delivery has only one part for each flow, so flows that are already packed wait for the next
            # delivery.
            packed = {part[0] for part in self._fetched.whole} | {part.flow for part in self._fetched.sparse}
            others, before = [flow for flow in failing if flow not in packed], holder.in_flight
            if share.has_paused and holder.credits == 1:
                self._lease_trial(others)
            self._lease_retries(others, share.spare(holder.in_flight, holder.credits), ())
            if holder.in_flight > before:
                share.debt = 0.0  # Clear the debt, because these retries delay no first attempt.
            share.has_left_some |= any(
                flow.retry_due_us(self._stamp_us) <= self._stamp_us for flow in failing
            )
        return self._done()

    def _lease_trial(self, flows: Sequence[Flow]) -> None:
        """Lease the retry with the fewest failures as a breaker's trial: older ones may be bad records."""
        # Ignore these errors here, because the ordinary search for retries follows and reports them.
        with suppress(NotLoadedError, DamagedRowError):
            due = [
                (row.attempts, -offset, flow)
                for flow in filter(self._look_at, flows)
                for offset in flow.retrying
                if (row := flow.retrying.get(offset)) and flow.may_retry(offset, self._holder, self._stamp_us)
            ]
            if due:
                _, negated, flow = min(due, key=lambda it: it[:2])
                self._pick_one(flow, -negated)

    def _lease_retries(self, flows: Sequence[Flow], most: int, rivals: Sequence[Flow]) -> None:
        """Lease due retries, from the flows that have waited longest. For ``rivals``, see ``FairFlow``."""
        holder = self._holder
        enough = holder.in_flight + min(most, holder.credits)
        dues = {flow: flow.retry_due_us(self._stamp_us) for flow in flows if most > 0}
        for flow in sorted(dues, key=dues.__getitem__):
            try:
                has_more = holder.in_flight < enough and dues[flow] <= self._stamp_us and self._look_at(flow)
                while has_more and holder.in_flight < enough and self._left > 0:
                    has_more = self._lease_retry(flow, rivals)
            except NotLoadedError as miss:
                self._group.queue_event(Cold(flow, miss.chunk))
            except DamagedRowError:
                if not self._fetched.records and not self._retries:
                    raise

    def _lease_retry(self, flow: Flow, rivals: Sequence[Flow]) -> bool:
        """Lease a flow's next retry, and tell whether it had one."""
        holder, share = self._holder, self._holder.share
        if isinstance(flow, FairFlow):
            flow.limits.set_time(self._now)
        pick = flow.pick_retry(partial(self._columns, flow), holder, self._lease, self._stamp_us, rivals)
        if pick is None:
            return False
        offset, columns = pick
        # A member starts records in the order of delivery, so count the records that must finish before this
        # retry can start. The count is 0 for ordered partitions, which a member serves in rotation.
        ahead = 0 if isinstance(flow, OrderedFlow) else holder.in_flight - holder.concurrency
        share.add(flow.key, offset, ahead, partial(flow.is_with, holder, offset))
        self._reserve(flow, offset, columns)
        return True

    def _reserve(self, flow: Flow, offset: int, columns: Columns) -> None:
        """Keep a leased record that has failed before, to pack it with the others of its flow."""
        holder = self._holder
        self._retries.setdefault(flow, []).append((offset, columns))
        self._reserved += columns.row.length if holder.whole_only else columns.size_of(offset - columns.base)
        holder.credits -= 1

    def _lease_first_attempts(self, flows: Sequence[Flow]) -> None:
        """Lease records from each flow in turn, until credits or bytes run out."""
        holder = self._holder
        turn = holder.turn % len(flows)
        for at in (*range(turn, len(flows)), *range(turn)):
            if holder.credits <= 0 or self._left <= 0 or self._looked_at >= MOST_LOOKED_AT:
                break
            holder.turn, judged, withheld = at, flows[at].judged, 0
            try:
                if self._look_at(flows[at]):
                    withheld = self._withhold(flows[at])
                    self._from(flows[at])
            except NotLoadedError as miss:
                self._group.queue_event(Cold(flows[at], miss.chunk))
            except DamagedRowError:
                if not self._fetched.records and not self._retries:
                    raise
                break  # The intact records are sent first, and the next fetch raises the error.
            finally:
                holder.credits += withheld
            # A flow that got no time for its filter goes first in the next fetch, or it might starve.
            if not self._fetched.needs_budget or flows[at].judged > judged:
                holder.turn = at + 1

    def _withhold(self, flow: Flow) -> int:
        """Take the credits that a handler may not spend on lost records, and return their number.

        If the handler dies too, each of these records becomes a suspect. Other members are not limited,
        because they may wait for more records before they settle any.
        """
        holder = self._holder
        if not (flow.lost_below > flow.window.floor and holder.share.is_handler):
            return 0
        if flow.next_offset >= flow.lost_below:
            return 0
        held = sum(it.end - it.first for it in flow.leases.of(holder))
        withheld = max(holder.credits - max(holder.concurrency - held, _FEW_LOST - held, 0), 0)
        holder.credits -= withheld
        holder.share.has_left_some |= withheld > 0
        return withheld

    @property
    def _left(self) -> int:
        """Return how many bytes of the message are left."""
        return self._room - self._fetched.bytes - self._reserved

    def _done(self) -> Fetched | None:
        for flow in list(self._retries):
            self._pack(flow, [])
        fetched, holder = self._fetched, self._holder
        if not fetched.records:
            return fetched if self._came_to_due or self._looked_at >= MOST_LOOKED_AT else None
        if fetched.spent:
            holder.handouts.last_outcome = self._now
        else:
            holder.lease = fetched.lease = self._lease
            holder.load.sent(fetched.records, fetched.bytes)
            holder.share.sent += fetched.records
            holder.share.has_paused = False
            holder.handouts.note(fetched.lease, self._now)
            longest = self._group.definition.max_lease_ms
            if longest:
                holder.ages.note(fetched.lease, self._now, longest / 1_000)
        return fetched

    # -- one flow -----------------------------------------------------------

    def _look_at(self, flow: Flow) -> bool:
        """Move the flow past records that retention removed; return False if it is idle or deleted."""
        if flow.idle:
            return False
        state = partitions.read_state(self._reader, *flow.key)
        if state is None:
            self._group.queue_event(Vanished(flow))
            return False
        before = flow.window.floor
        if state.start_offset > before and flow.stop > before:
            flow.raise_floor(min(state.start_offset, flow.stop))
            self._group.queue_event(Trimmed(flow, before, flow.window.floor))
        if state.rewrites.changed_at:
            # If a removed record was a suspect, the member may have been kept idle for it. Make the member
            # fetch again in that case.
            self._came_to_due |= self._skips.pass_removed(self._reader, flow, state, self._now)
        self._judging = self._skips.judges(flow, state)
        self._end = min(state.next_offset, flow.stop)
        flow.at_end = flow.cursor >= self._end
        return True

    def _from(self, flow: Flow) -> None:
        if isinstance(flow, (KeyedFlow, UnorderedFlow)):
            failed = len(flow.retrying)
            suspects = len(flow.due_suspects(self._holder, self._stamp_us)) if failed else 0
            if not self._picks(flow) and isinstance(flow, UnorderedFlow):
                if flow in self._retries:
                    self._has_more |= flow.front().first < self._end
                else:
                    self._run(flow, flow.front())
            # Under a new leader a suspect becomes eligible only when the cursor reaches it. Have the member
            # fetch again, because nothing else may wake it.
            if failed:
                self._came_to_due |= len(flow.due_suspects(self._holder, self._stamp_us)) > suspects
        elif isinstance(flow, OrderedFlow) and flow not in self._retries:
            front, share = flow.front(self._holder, self._stamp_us), self._holder.share
            # Send no records behind a retry that is in flight, because they would use credits that other
            # partitions need.
            if isinstance(front, Run) and not (
                share.is_handler and (flow.key, flow.window.floor) in share.held
            ):
                self._run(flow, front)
        if flow.dying:
            self._group.queue_event(Exhausted(flow))
        flow.at_end = flow.cursor >= self._end  # This fetch may have leased the last record.
        if flow.pause_changed():
            self._group.queue_event(PauseChanged(flow, flow.pause))

    # -- picks --------------------------------------------------------------

    def _pick_one(self, flow: Flow, offset: int) -> None:
        """Lease a single failed record; ``_pack`` adds it to the delivery."""
        columns = self._columns(flow, offset)
        if isinstance(flow, FairFlow):
            flow.limits.set_time(self._now)
            flow.meet(columns, offset)
        flow.hand_out(offset, self._holder, self._lease)
        self._reserve(flow, offset, columns)

    def _picks(self, flow: KeyedFlow | UnorderedFlow) -> bool:
        """Lease the records that are chosen one by one; return whether there were any."""
        picks: list[Pick] = []
        try:
            if isinstance(flow, FairFlow):
                self._add_runs(flow, picks, 0, self._pick_in_turn(flow, picks))
            elif isinstance(flow, KeyedFlow):
                used = 0 if flow.next_ready() is None else self._pick_ready(flow, picks)
                used = self._add_runs(flow, picks, 0, used)
                ready = len(picks)
                self._add_runs(flow, picks, ready, self._pick_fresh(flow, picks, used))
            else:
                self._pick_returned(flow, picks)
        except (DamagedRowError, NotLoadedError):
            if not picks:
                raise
        if picks:
            self._send(flow, picks)
        return bool(picks)

    def _fits(self, picks: list[Pick], used: int) -> bool:
        return len(picks) < self._holder.credits and used < self._left

    def _pick_ready(self, flow: KeyedFlow, picks: list[Pick]) -> int:
        """Pick released records and the heads of ready key queues, and return their size in bytes."""
        found, size = flow.pick_ready(
            partial(self._columns, flow), self._holder, self._lease, self._holder.credits, self._left
        )
        picks += found
        return size

    def _add_runs(self, flow: KeyedFlow, picks: list[Pick], start: int, used: int) -> int:
        """Pick the records that wait behind ``picks[start:]``, and return the bytes of all picks."""
        backlogs = flow.backlogs(offset for offset, _ in picks[start:]) if self._holder.key_runs else []
        self._fetched.has_backlog |= bool(backlogs)
        definition = self._group.definition
        # Under these limits, send no further record of a key: it would count against them while it is queued.
        is_limited = definition.tenant_concurrency or definition.tenant_rate or definition.max_lease_ms
        if is_limited or definition.rate_limit or self._longest_run < 2:
            return used
        for queue_id in backlogs:
            run = flow.extend_run(queue_id, partial(self._columns, flow), self._holder, self._lease)
            run = islice(run, self._longest_run - 1)
            while self._fits(picks, used) and (pick := next(run, None)):
                picks.append(pick)
                used += pick[1].size_of(pick[0] - pick[1].base)
        return used

    def _pick_returned(self, flow: UnorderedFlow, picks: list[Pick]) -> None:
        """Pick short runs of released records; long or unread runs are left to ``_run``."""
        used = 0
        while flow.returned and self._fits(picks, used):
            run = flow.front()
            if run.fresh or run.stop is None or run.stop - run.first >= _SHORT_RUN:
                break
            end = min(run.stop, run.first + self._holder.credits - len(picks))
            found = [(offset, self._columns(flow, offset)) for offset in range(run.first, end)]
            flow.hand_out_run(run.first, end, self._holder, self._lease)
            picks += found
            used += sum(columns.size_of(offset - columns.base) for offset, columns in found)

    def _pick_fresh(self, flow: KeyedFlow, picks: list[Pick], used: int) -> int:
        """Pick unread records as far as their keys are free, and return the bytes of all picks."""
        while self._fits(picks, used) and self._looked_at < MOST_LOOKED_AT:
            at, room = flow.cursor, flow.room
            flow.at_end = at >= self._end
            if flow.at_end or room <= 0:
                break
            if self._needs_judging(flow):
                if not self._judge(flow):
                    break
                continue
            columns = self._columns(flow, at)
            stop = min(columns.end, at + room, at + MOST_LOOKED_AT)
            if self._judging:
                stop = min(stop, flow.judged)
            most = self._holder.credits - len(picks)
            offsets, size = flow.pick(columns, stop, self._holder, self._lease, most, self._left - used)
            picks += zip(offsets, repeat(columns))
            used += size
            self._looked_at += flow.cursor - at - len(offsets)
        return used

    def _pick_in_turn(self, flow: FairFlow, picks: list[Pick]) -> int:
        """Pick waiting records, one per tenant in turn, reading on when they run out; return their bytes."""
        flow.limits.set_time(self._now)
        used = 0
        while self._fits(picks, used) and self._looked_at < MOST_LOOKED_AT:
            found, size, passed = flow.pick_in_turn(
                lambda offset: self._columns(flow, offset),
                self._holder,
                self._lease,
                self._holder.credits - len(picks),
                self._left - used,
                MOST_LOOKED_AT - self._looked_at,
                self._stamp_us,
            )
            picks += found
            used += size
            self._looked_at += passed
            at, room = flow.cursor, flow.room
            flow.at_end = at >= self._end
            if flow.at_end or room <= 0 or not self._fits(picks, used):
                break
            if self._needs_judging(flow):
                if not self._judge(flow):
                    break
                continue
            columns = self._columns(flow, at)
            stop = min(columns.end, at + room)
            if self._judging:
                stop = min(stop, flow.judged)
            flow.read_on(columns.tenants(flow.fair_by), stop)
            self._looked_at += _TENANT_LOOKS * (flow.cursor - at)
        return used

    def _needs_judging(self, flow: Flow) -> bool:
        """Tell whether the record at the cursor may have to be skipped, as a redriven copy always may."""
        self._judging = self._judging or self._columns(flow, flow.cursor).has_copies
        return self._judging and flow.cursor >= flow.judged

    def _judge(self, flow: Flow) -> bool:
        """Decide which records at the cursor are skipped; return False if that has to wait."""
        cost = self._skips.judge_next(self._reader, flow, self._now)
        if cost is None:
            self._fetched.needs_budget, self._looked_at = True, MOST_LOOKED_AT
            return False
        self._looked_at += cost
        return cost > 0

    def _columns(self, flow: Flow, offset: int) -> Columns:
        """Return the decoded batch that holds a record.

        Raises:
            DamagedRowError: the batch is damaged.
        """
        if not self._holder.whole_only:
            # Read ahead only from the cursor on. Records below the cursor are redelivered one by one, so
            # their neighbours are not needed.
            ahead = max(self._holder.credits, _MIN_AHEAD) if offset >= flow.cursor else 0
            return self._cache.at(self._reader, *flow.key, offset, ahead)
        columns = self._cache.at(self._reader, *flow.key, offset)
        if columns.is_joined:
            columns = self._unjoined.at(self._reader, *flow.key, offset)
        if columns not in self._stored:
            self._stored[columns] = partitions.read_batch(self._reader, columns.row, verify=True)
        return columns

    @cached_property
    def _unjoined(self) -> BatchCache:
        """Return a cache without joined batches, for a client that takes only stored ones."""
        return BatchCache()

    def _send(self, flow: Flow, picks: list[Pick]) -> None:
        self._holder.credits -= len(picks)
        self._pack(flow, picks)

    def _pack(self, flow: Flow, picks: list[Pick]) -> None:
        picks += self._retries.pop(flow, ())
        if self._holder.whole_only:
            self._fetched.add_whole(flow, as_slices(picks, self._stored))
        else:
            self._fetched.add_sparse(cut(flow, picks))

    # -- runs ---------------------------------------------------------------

    def _run(self, flow: OrderedFlow | UnorderedFlow, run: Run) -> None:
        """Lease records from the start of a run: as stored batches, or cut out of a large one."""
        if self._judging and run.fresh:
            self._runs_between_skipped(flow, run)
            return
        holder = self._holder
        most = min(holder.credits, flow.room) if run.fresh else holder.credits
        if most <= 0:
            return
        # Cut from the cache if possible, so that the stored batch is not read and verified for each part.
        columns = None if holder.whole_only else self._cache.cached(*flow.key, run.first)
        if columns is not None and not columns.has_copies and not columns.is_joined:
            end = min(columns.end, run.first + most, columns.end if run.stop is None else run.stop)
            if end > run.first and is_small_part(columns.row, end - run.first):
                if end == columns.end or not self._waits_for_credits(end - run.first, batches=1):
                    self._cut_out(flow, run.first, end)
                return
        self._send_stored(flow, run, most)

    def _runs_between_skipped(self, flow: OrderedFlow | UnorderedFlow, run: Run) -> None:
        """Lease the unread records that are not skipped, run by run, and pack them into one batch."""
        holder, picks, used = self._holder, list[Pick](), 0
        front: Run | Single | None = run
        try:
            while isinstance(front, Run) and front.first < self._end and flow.room > 0:
                if holder.credits <= 0 or used >= self._left or self._looked_at >= MOST_LOOKED_AT:
                    break
                first = front.first
                if first < flow.judged:
                    columns = self._columns(flow, first)
                    stop = min(columns.end, flow.judged, first + flow.room, first + holder.credits)
                    for offset in range(first, min(stop, front.stop or stop)):
                        picks.append((offset, columns))
                        used += columns.size_of(offset - columns.base)
                        if used >= self._left:
                            break
                    self._take(flow, first, picks[-1][0] + 1)
                    if holder.whole_only:
                        # Stop after one run, because this client gets a whole stored batch for each run.
                        break
                elif not self._judge(flow):
                    break
                front = flow.front(holder, self._stamp_us) if isinstance(flow, OrderedFlow) else flow.front()
        except (DamagedRowError, NotLoadedError):
            if not picks:
                raise
        if picks:
            self._pack(flow, picks)
        # If the loop stopped at a retry that is due, have the member fetch again, because no other event may
        # come to wake it.
        self._came_to_due |= isinstance(front, Single)

    def _send_stored(self, flow: OrderedFlow | UnorderedFlow, run: Run, most: int) -> None:
        step = read_step(
            self._reader,
            PartitionRef(flow.topic, *flow.key),
            run.first,
            stop=run.stop,
            max_bytes=self._left,
            max_records=most,
            max_rows=self._group.settings.max_rows_per_read,
            joins=not self._holder.whole_only,
        )
        if step is None or not step.slices:
            return
        slices = list(takewhile(_lacks_copies, step.slices)) if run.fresh else step.slices
        if run.fresh and self._group.definition.skips_nested(flow.topic):
            slices = list(takewhile(lambda it: NESTED_MARK not in it.data, slices))
        if not slices:
            self._runs_between_skipped(flow, run)
            return
        tail = slices[-1]
        if tail.last + 1 < tail.row.next_offset and self._waits_for_credits(step.records, len(slices)):
            slices.pop()
        if not self._holder.whole_only:
            for place, it in enumerate(slices):
                if is_small_part(it.row, it.records):
                    if not place:
                        self._cut_out(flow, it.first, it.last + 1)
                    slices = slices[:place]
                    break
        if any(it.joined for it in slices):
            # Keep only whole slices, or else the first slice. Joined slices are sent as sparse batches, and a
            # sparse batch cannot be sent in part.
            slices = list(takewhile(lambda it: it.is_whole, slices)) or slices[:1]
        if slices:
            self._take(flow, slices[0].first, slices[-1].last + 1)
            self._fetched.add_whole(flow, slices)

    def _waits_for_credits(self, records: int, batches: int) -> bool:
        """Tell whether the last batch should wait briefly for credits, so that it is not sent in parts."""
        if records < self._holder.credits:
            return False
        by_acks = self._group.definition.semantics != Semantics.AT_MOST_ONCE
        if by_acks and not self._holder.in_flight and batches == 1:
            return False  # Waiting is useless: credits come with acks, and the member has nothing to ack.
        if self._lingered is None or batches > 1:
            self._holder.linger_until = self._now + self._group.settings.credit_linger
            return True
        if self._now < self._lingered:
            self._holder.linger_until = self._lingered
            return True
        return False

    def _cut_out(self, flow: OrderedFlow | UnorderedFlow, first: int, end: int) -> None:
        """Lease a small part of a large batch, and encode it as a batch of its own."""
        columns = self._columns(flow, first)
        self._take(flow, first, end)
        self._fetched.add_sparse(cut(flow, list(zip(range(first, end), repeat(columns)))))

    def _take(self, flow: OrderedFlow | UnorderedFlow, first: int, end: int) -> None:
        self._holder.credits -= end - first
        if self._group.definition.semantics == Semantics.AT_MOST_ONCE:
            flow.spend(first, end)
            self._fetched.spent.append((flow, (first, end)))
        else:
            flow.hand_out_run(first, end, self._holder, self._lease)


def _lacks_copies(stored: Slice) -> bool:
    # Every redriven copy contains `MARK`, so a batch without these bytes has no copy. But removing records
    # may have compressed the batch, which would hide the bytes.
    return bool(stored.joined) or (not stored.row.removed and redrives.MARK not in stored.data)
