"""Decides when the handler runner begins, cancels and settles records. No I/O, no clock.

A record waits behind earlier records of its *queue* (its partition or key), and then for one of the
``concurrency`` *slots*. Its outcome is reported once, when its call ends or is abandoned. A quick call
that only waits for its commit gives up its slot, but holds its queue.

A *batch* is passed to one call. A failed batch is retried in halves, before other records, until the faulty
record is alone. This takes about 2 log n calls, and charges no other record. (Kafka's listeners retry the
whole batch, and may give up a record for another's fault. JetStream leaves this to the handler.)
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import partial
from operator import is_
from types import MappingProxyType

from holdfast.client.consuming.deliveries import break_run
from holdfast.client.handlers.classify import DONE, LET_GO, Outcome, Verdict, classify
from holdfast.client.handlers.flow_control import FlowControl
from holdfast.client.handlers.hooks import Partition
from holdfast.client.handlers.job import (
    Begin,
    Cancel,
    Decision,
    Job,
    Leave,
    QueueId,
    Resize,
    Settle,
    Warn,
    Why,
)
from holdfast.client.handlers.partition_ownership import PartitionOwnership
from holdfast.client.handlers.prefetch import Prefetch
from holdfast.client.handlers.queues import JobQueues
from holdfast.client.handlers.subscriber import AnyHandler, Options
from holdfast.client.handlers.verdicts import Policy, Verdicts, gone
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD
from holdfast.client.model.handler_errors import LeaseUnconfirmed, RetryLater
from holdfast.client.model.types import Record
from holdfast.common.redrives import is_for
from holdfast.common.worker_states import WorkerState, WorkerStatus

#: A cancelled call gets this many seconds to clean up before it is abandoned.
CANCEL_GRACE = 5.0
#: A crash repeats the calls that wait for their commits, so their number and their total work are bounded.
_MAX_COMMITTING, _MAX_COMMITTING_SECONDS = 512, 0.005
#: Abandoned calls may be merely slow, so they count as hung only when they have held all slots for this long.
HUNG_SECONDS = 10.0

_NONE: Mapping[Job, BaseException] = MappingProxyType({})


class _Phase(Enum):
    RUNNING = "running"
    STOPPING = "stopping"
    LEFT = "left"


class RunnerCore:
    """Decides when the records of one handler are begun and how they are settled.

    All methods return the decisions to carry out, in order. ``now`` is monotonic seconds.

    Args:
        options: the handler's options.
        threaded: calls run in threads: they cannot be cancelled, only given up.
        live: the core of the live records, if this one runs a named replay beside it. The two share their
            slots, and live records go first.
        choose: returns the handler of a record if the member has several.
        skips: tells whether a record is acknowledged without a call.

    Attributes:
        beside: the core that shares the slots with this one, while there is one.
    """

    beside: RunnerCore | None

    def __init__(
        self,
        options: Options,
        *,
        threaded: bool,
        live: RunnerCore | None = None,
        choose: Callable[[Record], AnyHandler] | None = None,
        skips: Callable[[Record], bool] | None = None,
    ) -> None:
        self._choose = choose
        self._skips = skips
        self._options = options
        self._live = self.beside = live
        #: The next batch could begin, but waits to be filled.
        self._lingers = False
        #: No call begins until the runner clears this.
        self.awaits_leases = False
        #: No call begins, because a suspect of this process runs alone.
        self.is_held = False
        #: The job of the last delivery, if that was a suspect.
        self._suspect: Job | None = None
        self._threaded = threaded
        #: The capacity never shrinks, so that records requested earlier are taken and can be given back.
        self._capacity = options.capacity
        adapts = options.adapts_prefetch and live is None
        self._prefetch = Prefetch(options.capacity, options.at_once) if adapts else None
        #: The prefetch has grown, so surplus records may have to be given back if the handler slows down.
        self._may_hoard = False
        #: At-most-once records cannot be given back, so waiting records are always handled.
        self._keeps = options.settled_before
        self._flow_control = FlowControl(options.breaker)
        self._verdicts = Verdicts(options)
        self._phase = _Phase.RUNNING
        #: The monotonic time at which a stopping runner cancels its running calls.
        self.stop_at = 0.0
        #: The batch size, or None if the handler takes single records.
        self._batch = options.batch
        self._queues = JobQueues(by_partition=options.ordering == "partition")
        #: The number of records in running calls.
        self._working = 0
        #: The running calls, oldest first.
        self._running: dict[Job, None] = {}
        #: Running calls may give up their slots for their commits. The runner sets this.
        self.commits_free_slots = False
        #: The running calls that have done so, each with the seconds that its handler took.
        self.committing: dict[Job, float] = {}
        #: The calls that were cancelled and still run.
        self._ending: dict[Job, None] = {}
        #: The number of abandoned calls that still occupy a slot.
        self._abandoned = 0
        self._last_abandoned_at = -math.inf
        #: With hooks, a partition's records are handled only between ``on_assigned`` and ``on_revoked``.
        self._hooked = options.on_assigned is not None or options.on_revoked is not None
        held = self._hooked or options.lets_go
        self._ownership = PartitionOwnership(self._queues, keeps=self._keeps) if held else None

    # -- current state ------------------------------------------------------------

    @property
    def policy(self) -> Policy:
        """Return the group's policy for failed records."""
        return self._verdicts.policy

    @property
    def room(self) -> int:
        """Return the number of further records that fit here."""
        return self._capacity - self._queues.waiting - self._working

    @property
    def busy(self) -> int:
        """Return the number of running calls, abandoned ones included."""
        return len(self._running) + len(self._ending) + self._abandoned

    @property
    def at_work(self) -> tuple[Job, ...]:
        """Return the running calls that are not abandoned."""
        return (*self._running, *self._ending)

    @property
    def waiting(self) -> int:
        """Return the number of records that are here and not begun."""
        return self._queues.waiting

    @property
    def watched(self) -> bool:
        """Tell whether a deadline is pending, so that ``tick`` must be called regularly."""
        timed = self._options.timeout is not None and bool(self._running)
        going = self._ownership is not None and self._ownership.ends
        return (
            timed
            or (self._may_hoard and bool(self._running))
            or self._flow_control.resting
            or going
            or bool(self._ending)
            or self._phase is _Phase.STOPPING
        )

    @property
    def batch_due(self) -> float | None:
        """Return when ``tick`` must begin an incomplete batch; None if no such batch could begin."""
        waits = self._batch is not None and self._options.max_wait > 0 and self._queues.ready
        if not waits or not self._has_slot() or not self._may_begin():
            return None
        return self._queues.oldest + self._options.max_wait

    @property
    def wants_slot(self) -> bool:
        """Tell whether a record would begin if a slot were free."""
        return self._queues.ready and not self._lingers and self._may_begin()

    @property
    def suspect(self) -> Job | None:
        """Return the suspect that is next, which only ``begin_suspect`` begins; None if there is none."""
        is_next = self._suspect is not None and self._queues.is_next(self._suspect)
        return self._suspect if is_next and self._is_open() else None

    @property
    def left(self) -> bool:
        """Tell whether the runner has finished: all outcomes are reported, and no call will begin."""
        return self._phase is _Phase.LEFT

    def status(self, now: float) -> WorkerStatus:
        """Tell whether a call can begin once a record and a slot are there. Any thread may ask."""
        if self._phase is not _Phase.RUNNING:
            return WorkerStatus(WorkerState.STOPPING)
        cores = [core for core in (self, self.beside) if core is not None]
        if (abandoned := sum(core._abandoned for core in cores)) >= self._options.concurrency:
            is_hung = now - max(core._last_abandoned_at for core in cores) >= HUNG_SECONDS
            reason = f"all its places are taken by calls that timed out and do not end ({abandoned})"
            return WorkerStatus(WorkerState.STUCK if is_hung else WorkerState.WAITING, reason)
        if self.awaits_leases:
            return WorkerStatus(WorkerState.WAITING, "the leader has not confirmed its leases")
        if self._flow_control.resting:
            return WorkerStatus(WorkerState.RESTING, "its breaker is open")
        if self.is_held:
            return WorkerStatus(WorkerState.RESTING, "a record that may have killed workers runs alone")
        return WorkerStatus(WorkerState.WORKING)

    # -- events -----------------------------------------------------------------------

    def deliver(self, records: Iterable[Record], now: float, *, selected: bool = False) -> list[Decision]:
        """Queue delivered records, and begin those for which slots are free.

        Args:
            selected: the broker has already skipped the redriven copies of other groups.
        """
        out: list[Decision] = []
        once = self._options.semantics == "exactly_once"
        for record in records:
            if record.attempt > 1 and self._flow_control.defer_retry(now):
                self._steer(out)
            if record.attempt > 1 and self._prefetch is not None:
                self._prefetch.note_retry()
            if not self._admits():
                out.append(Settle(record, self._verdicts.possible(record, LET_GO, out)))
                continue
            # A record that has failed before is handled alone, so that it cannot make other records fail.
            most = 1 if self._batch is None or record.attempt > 1 else self._batch
            job = Job(record, self._queue_id(record), most, now)
            if self._choose is not None:
                job.handler = self._choose(record)
                job.most = min(most, job.options(self._options).batch or 1)
            if (self._skips is not None and self._skips(record)) or (
                not selected
                and record.headers
                and not is_for(self._options.group, record.topic, record.headers)
            ):
                if not once:  # In an exactly-once group, only a transaction settles a record.
                    out.append(Settle(record, DONE))
                    continue
                job.skip = True
            place = record.topic, record.partition
            if self._ownership is not None and not self._ownership.met(place, out) and self._hooked:
                # This at-most-once record belongs to a partition that the member has lost meanwhile.
                out.append(Settle(record, self._verdicts.possible(record, LET_GO, out)))
                continue
            self._queues.add(job)
            self._suspect = job if getattr(record[SUBSCRIPTION_FIELD], "is_suspect", False) else None
            if self._options.max_wait and getattr(record[SUBSCRIPTION_FIELD], "has_backlog", False):
                self._queues.hurry()
        self._may_hoard = self._prefetch is not None and self._capacity > self._prefetch.least
        self._fill(now, out)
        if self._flow_control.tries and not self._queues.waiting:
            self._steer(out, again=True)  # The record was skipped, so the breaker still needs a trial.
        return out

    def commits(self, job: Job, seconds: float, now: float) -> bool:
        """Free the slot of a call whose handler took ``seconds``, and tell whether that was allowed."""
        if not self.commits_free_slots or self.is_held or len(self.committing) >= _MAX_COMMITTING:
            return False
        if sum(self.committing.values(), seconds) > _MAX_COMMITTING_SECONDS:
            return False
        self.committing[job] = seconds
        if self._prefetch is not None:
            self._prefetch.note_slot(now - job.since)
        return True

    def ended(
        self,
        job: Job,
        error: BaseException | None,
        now: float,
        apart: Mapping[Job, BaseException] = _NONE,
    ) -> list[Decision]:
        """Settle the records of a call that returned or raised, or retry its batch in halves.

        Args:
            apart: the batch's records that were left out of the call, each with its error. Later records of
                the same queue were left out too.
        """
        out: list[Decision] = []
        seconds = now - job.since if self.committing.pop(job, None) is None else 0.0
        if self._prefetch is not None:
            handled = len(job.company) + 1 if error is None else 0
            is_last = not self._queues.waiting and len(self._running) == 1
            if self._prefetch.note_call(seconds, handled, is_last=is_last):
                self._capacity = max(self._capacity, self._prefetch.size)
                out.append(Resize(self._prefetch.size))
        if job.told:
            self._abandoned -= 1
            self._steer(out)
        else:
            self._running.pop(job, None)
            self._ending.pop(job, None)
            if error is not None and self.halves(job, error):
                self._put_back(job, out, in_halves=True)
            elif (
                isinstance(error, LeaseUnconfirmed) and self._flow_control.flows and job is not self._suspect
            ):
                # The records stay here, because brokers count many releases of a record as a failure.
                self._put_back(job, out, in_halves=False)
            else:
                verdict = self._verdicts.of(job, error, stopping=self._phase is not _Phase.RUNNING)
                job.is_refused = isinstance(error, RetryLater) and not error.opens_breaker
                self._tell(job, verdict, now, out, apart)
        self._fill(now, out)
        self._part(now, out)
        self._finish(out)
        return out

    def tick(self, now: float) -> list[Decision]:
        """Act on the deadlines that have passed: of calls, batches, hand-overs, the breaker and a stop."""
        out: list[Decision] = []
        for job in [job for job in self._running if job.due is not None and job.due <= now]:
            self._cancel(job, Why.TIMEOUT, now, out)
        for job in [job for job in self._ending if job.due is not None and job.due <= now]:
            self._abandon(job, now, out)
        if self._prefetch is not None and self._may_hoard and self._running:
            self._give_back_surplus(self._prefetch, now, out)
        if self._flow_control.tick(now, out):
            self._steer(out)
        if self._phase is _Phase.STOPPING and now >= self.stop_at:
            self._drop_waiting(out)
            for job in list(self._running):
                self._cancel(job, Why.STOPPED, now, out)
        self._fill(now, out)
        self._part(now, out)
        self._finish(out)
        return out

    def fill(self, now: float) -> list[Decision]:
        """Begin waiting records in free slots, such as those that the core in ``beside`` has freed."""
        out: list[Decision] = []
        self._fill(now, out)
        return out

    def begin_suspect(self, now: float) -> list[Decision]:
        """Begin the job that ``suspect`` has returned."""
        return [self._begin(self._queues.take(), now)]

    def release_suspect(self, job: Job) -> list[Decision]:
        """Give a suspect back if it still waits here."""
        return [Settle(each.record, LET_GO) for each in self._queues.remove(partial(is_, job), job.queue_id)]

    def lost(self, topic: str, partition: int, offset: int) -> list[Decision]:
        """Drop a record that was taken from this member. A running call goes on; its outcome is ignored."""

        def meant(job: Job) -> bool:
            record = job.record
            return record.offset == offset and record.partition == partition and record.topic == topic

        for each in self._records_at_work():
            if meant(each):
                each.lost = True
                break_run(each.record)
        out: list[Decision] = []
        queue_id = self._whole(topic, partition)
        if queue_id is None and (job := next(filter(meant, self._queues), None)):
            break_run(job.record)
            queue_id = job.queue_id
        if queue_id is not None and self._queues.remove(meant, queue_id):
            self._steer(out, again=True)
        return out

    def assigned(self, fences: Mapping[Partition, int]) -> list[Decision]:
        """Take a new assignment: this member's partitions, each with its fence."""
        out: list[Decision] = []
        if self._ownership is None:
            return out
        taken_away = self._ownership.assigned(fences, out)
        for topic, partition in taken_away if self._hooked else ():
            # Only at-most-once records can still wait here. All others were already reported as lost.
            gone = self._queues.remove(partial(_of, topic, partition), self._whole(topic, partition))
            for job in gone:
                out.append(Settle(job.record, self._verdicts.possible(job.record, LET_GO, out)))
        return out

    def opened(self, partitions: Iterable[Partition], now: float) -> list[Decision]:
        """Begin the waiting records of partitions whose ``on_assigned`` has returned."""
        out: list[Decision] = []
        if self._ownership is not None:
            self._ownership.opened(partitions)
        self._fill(now, out)
        self._finish(out)
        return out

    def revoke(self, topic: str, partition: int, now: float = 0.0, within: float = 0.0) -> list[Decision]:
        """Start handing a partition over: release its waiting records, and let its running calls finish.

        Args:
            within: the seconds after which the partition moves even if calls still run.
        """
        out = [] if self._keeps else self._revoke(topic, partition)
        if self._ownership is not None:
            self._ownership.revoked((topic, partition), now + within)
        self._part(now, out)
        return out

    def parted(self, partition: Partition) -> bool:
        """Note that a partition's ``on_revoked`` has ended; return whether the partition may move."""
        return self._ownership is None or self._ownership.parted(partition)

    def _revoke(self, topic: str, partition: int) -> list[Decision]:
        meant = partial(_of, topic, partition)
        for each in filter(meant, self._records_at_work()):
            each.leaving = True
        gone = self._queues.remove(meant, self._whole(topic, partition))
        out: list[Decision] = [Settle(job.record, LET_GO) for job in gone]
        if gone:
            self._steer(out, again=True)
        return out

    def stop(self, now: float, grace: float) -> list[Decision]:
        """Stop beginning calls, and cancel those that still run after ``grace`` seconds.

        May be called again, to shorten the grace.
        """
        out: list[Decision] = []
        if self._phase is _Phase.RUNNING:
            self._phase = _Phase.STOPPING
            self.stop_at = now + grace
            self._steer(out)
        self.stop_at = min(self.stop_at, now + grace)
        return [*out, *self.tick(now)]

    def abort(self, now: float) -> list[Decision]:
        """Cancel the running calls, give their records back without waiting, and leave the group."""
        out = self.stop(now, 0.0)
        for job in list(self._ending):
            self._abandon(job, now, out, quietly=True)
        self._finish(out)
        return out

    # -- queues and slots ---------------------------------------------------------------

    def _queue_id(self, record: Record) -> QueueId:
        ordering = self._options.ordering
        if ordering == "partition":
            return record.topic, record.partition
        if ordering == "key" and record.key is not None:
            return record.topic, record.partition, record.key
        return record.topic, record.partition, record.offset

    def _whole(self, topic: str, partition: int) -> QueueId | None:
        """Return the id of a partition's only queue; None unless the group is ordered by partition."""
        return (topic, partition) if self._options.ordering == "partition" else None

    def _fill(self, now: float, out: list[Decision]) -> None:
        """Begin waiting records while slots are free."""
        self._lingers = False
        while self._queues.ready and self._has_slot() and self._may_begin():
            job = self._queues.take() if self._batch is None else self._next_batch(self._batch, now)
            if job is None:
                self._lingers = True
                break
            out.append(self._begin(job, now))

    def _begin(self, job: Job, now: float) -> Begin:
        self._running[job], job.since = None, now
        self._working += len(job.company) + 1 if job.company else 1
        if self._options.timeout is not None and (timeout := job.options(self._options).timeout):
            job.due = now + timeout
        self._flow_control.begun(job)
        return Begin(job)

    def _has_slot(self) -> bool:
        taken = self.busy - len(self.committing)
        if self.beside is None:
            return taken < self._options.concurrency
        if self._live is not None and self._live.wants_slot:
            return False
        return taken + self.beside.busy - len(self.beside.committing) < self._options.concurrency

    def _next_batch(self, size: int, now: float) -> Job | None:
        # A batch waits to be filled only while more records can arrive. A trial record runs alone.
        flows = self._phase is _Phase.RUNNING and self._flow_control.flows and self.room > 0
        return self._queues.take_batch(size, self._options.max_wait if flows else -math.inf, now)

    def _records_at_work(self) -> Iterable[Job]:
        for job in (*self._running, *self._ending):
            yield from job.batch

    def _part(self, now: float, out: list[Decision]) -> None:
        """Let go of the revoked partitions that are idle or overdue."""
        if self._ownership is None:
            return
        gone = self._ownership.part(self._busy_places, now, out)
        # A record that came after the revocation shows that its partition stays, and needs ``on_assigned``.
        for place in () if self._keeps else gone:
            waiting = self._queues.remove(partial(_of, *place), self._whole(*place))
            for job in sorted(waiting, key=lambda job: job.record.offset):
                self._ownership.met(place, out)
                self._queues.add(job)

    def _busy_places(self) -> set[Partition]:
        """Return the partitions with running calls, or with waiting records that cannot be released."""
        jobs = [*self._records_at_work(), *(self._queues if self._keeps else ())]
        return {(job.record.topic, job.record.partition) for job in jobs}

    def _may_begin(self) -> bool:
        return not self.is_held and self._is_open() and (self._suspect is None or self.suspect is None)

    def _is_open(self) -> bool:
        if self._phase is not _Phase.RUNNING:
            return self._keeps and self._phase is _Phase.STOPPING
        return self._flow_control.begins and not self.awaits_leases

    def _admits(self) -> bool:
        """Tell whether a newly delivered record may be queued."""
        if self._keeps:
            return self._phase is not _Phase.LEFT
        return self._flow_control.flows or (self._flow_control.tries and not self._queues.waiting)

    # -- outcomes ------------------------------------------------------------------------

    def halves(self, job: Job, error: BaseException) -> bool:
        """Tell whether a batch that raised ``error`` is retried in halves; never while delivery is paused."""
        return self._flow_control.flows and self._verdicts.unsure(job, error)

    def _put_back(self, job: Job, out: list[Decision], *, in_halves: bool) -> None:
        """Queue the remaining records of a call again. No attempt is charged."""
        job.told = True
        self._working -= len(job.batch)
        stay = [each for each in job.batch if not (each.lost or each.leaving)]
        gone = [each for each in job.batch if each.lost or each.leaving]
        out += [Settle(each.record, LET_GO) for each in gone if not each.lost]
        kept = {each.queue_id for each in stay}
        for queue_id in dict.fromkeys([each.queue_id for each in gone]):
            if queue_id not in kept:
                self._queues.free(queue_id)
        most = (len(stay) + 1) // 2 if in_halves else job.most
        back = [Job(each.record, each.queue_id, most, each.since) for each in stay]
        for again, each in zip(back, stay, strict=True):
            again.skip, again.handler, again.number = each.skip, each.handler, each.number
        self._queues.put_back(back)

    def _tell(
        self,
        job: Job,
        verdict: Verdict,
        now: float,
        out: list[Decision],
        apart: Mapping[Job, BaseException] = _NONE,
    ) -> None:
        """Report one outcome for each record of a call, and free their queues."""
        job.told = True
        trial = self._flow_control.ended(job)
        if job.company or apart:
            said = self._tell_batch(job, verdict, out, apart)
        else:
            said = self._tell_one(job, verdict, out)
        changed = said is not None and self._flow_control.judge(job, said, now, out, trial=trial)
        if changed or trial:
            self._steer(out, again=True)

    def _tell_one(self, job: Job, verdict: Verdict, out: list[Decision]) -> Outcome | None:
        self._working -= 1
        said = None
        if not job.lost:
            verdict = self._verdicts.possible(job.record, verdict, out)
            out.append(Settle(job.record, verdict))
            said = verdict.outcome
            if said is not Outcome.ACK:
                self._break(job.queue_id, out)
        self._queues.free(job.queue_id)
        return said

    def _break(self, queue_id: QueueId, out: list[Decision]) -> None:
        """Release the records queued behind an unhandled one: the broker delivers again from there."""
        out += [Settle(other.record, LET_GO) for other in self._queues.drop_behind(queue_id)]

    def _tell_batch(
        self, job: Job, verdict: Verdict, out: list[Decision], apart: Mapping[Job, BaseException]
    ) -> Outcome | None:
        batch = job.batch
        self._working -= len(batch)
        if self._keeps and verdict.outcome is not Outcome.ACK:
            out.append(gone(job.place, verdict, *(each.record for each in batch)))
            verdict = DONE
        said: list[Outcome] = []
        broken: QueueId | None = None
        for each in batch:
            if each.lost:
                continue
            error = apart.get(each)
            own = verdict if error is None else classify(error)
            own = LET_GO if each.queue_id == broken else self._verdicts.possible(each.record, own, out)
            out.append(Settle(each.record, own))
            said.append(own.outcome)
            if own.outcome is not Outcome.ACK and each.queue_id != broken:
                broken = each.queue_id
                self._break(broken, out)
        for queue_id in dict.fromkeys([each.queue_id for each in batch]):
            self._queues.free(queue_id)
        return next(
            (each for each in (Outcome.RETRY, Outcome.ACK) if each in said), said[0] if said else None
        )

    # -- ending calls ------------------------------------------------------------------

    def abandons_on_cancel(self, job: Job) -> bool:
        """Tell whether a cancelled call is abandoned at once, as one in a thread must be.

        Any other call blocks its queue until it has ended or ``CANCEL_GRACE`` is over, to keep the order.
        """
        return self._threaded if job.handler is None else not job.handler.signature.is_async

    def _cancel(self, job: Job, why: Why, now: float, out: list[Decision]) -> None:
        """Cancel a call whose time is over; abandon it if it runs in a thread."""
        del self._running[job]
        self._ending[job] = None
        job.why = why
        job.due = now + CANCEL_GRACE
        out.append(Cancel(job))
        if self.abandons_on_cancel(job):
            self._abandon(job, now, out)

    def _abandon(self, job: Job, now: float, out: list[Decision], *, quietly: bool = False) -> None:
        """Settle a call's records without waiting for it any longer. Its slot stays taken until it ends.

        Args:
            quietly: log no warning.
        """
        del self._ending[job]
        self._last_abandoned_at = now
        self._abandoned += 1
        if not quietly:
            out.append(Warn(self._left_behind(job), tuple(each.record for each in job.batch), job))
        self._tell(job, self._verdicts.timed_out(job) if job.why is Why.TIMEOUT else LET_GO, now, out)
        self._steer(out)

    def _left_behind(self, job: Job) -> str:
        why = (
            "a thread cannot be stopped"
            if self.abandons_on_cancel(job)
            else "it does not end though it was cancelled"
        )
        text = f"the call for {job.place} is given up: {why}; what it had is handed back"
        if self._phase is not _Phase.RUNNING:
            return text
        slots = self._options.concurrency
        full = "; nothing more is begun until one ends" if self._abandoned >= slots else ""
        return f"{text}, and its place stays taken ({self._abandoned} of {slots}){full}"

    def _finish(self, out: list[Decision]) -> None:
        if self._phase is _Phase.STOPPING and not (self._queues.waiting or self._running or self._ending):
            self._phase = _Phase.LEFT
            out.append(Leave())

    # -- the flow of records -----------------------------------------------------------

    def _steer(self, out: list[Decision], *, again: bool = False) -> None:
        """Pause delivery during a stop, an open breaker, or with all slots abandoned; else resume it.

        Args:
            again: ask for another trial record if the breaker is half-open.
        """
        shut = self._phase is not _Phase.RUNNING or self._abandoned >= self._options.concurrency
        self._flow_control.steer(out, shut=shut, again=again)
        if self._flow_control.shut and not self._keeps:
            self._drop_waiting(out)

    def _give_back_surplus(self, prefetch: Prefetch, now: float, out: list[Decision]) -> None:
        """Shrink the prefetch if the running calls are slow, and release the records that no longer fit."""
        held = prefetch.size
        seconds = sum(now - job.since for job in self._running if job not in self.committing)
        if prefetch.note_running(seconds, len(self._running)):
            out.append(Resize(prefetch.size))
            # Brokers send these records back only if no other worker has a free place.
            held = prefetch.size if prefetch.size > prefetch.least else self._options.at_once
        for job in self._running:
            job.since = now
        if prefetch.give_backs_left:
            keep = held - sum(not job.lost for job in self._records_at_work())
            if surplus := self._queues.trim(keep, max(2, prefetch.size // self._options.at_once)):
                prefetch.give_backs_left -= 1
                out += [Settle(job.record, LET_GO) for job in surplus]
        self._may_hoard = prefetch.size > prefetch.least

    def _drop_waiting(self, out: list[Decision]) -> None:
        """Release the records that are not begun."""
        for job in self._queues.drop():
            out.append(Settle(job.record, self._verdicts.possible(job.record, LET_GO, out)))


def _of(topic: str, partition: int, job: Job) -> bool:
    return job.record.partition == partition and job.record.topic == topic
