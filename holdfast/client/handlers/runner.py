"""Carries out the core's decisions with tasks and threads, over a connection to a group."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any

from holdfast.client.consuming.deliveries import is_behind_break, settled_through
from holdfast.client.consuming.from_threads import FromThreads
from holdfast.client.handlers.calls import Calls
from holdfast.client.handlers.classify import Outcome, Verdict
from holdfast.client.handlers.core import RunnerCore
from holdfast.client.handlers.failure_log import FailureLog
from holdfast.client.handlers.group_connection import GroupConnection
from holdfast.client.handlers.hooks import LEAST, Hooks, Partition
from holdfast.client.handlers.invoking import Apart, Invoking, OpenTransaction
from holdfast.client.handlers.job import (
    Assign,
    Begin,
    Cancel,
    Decision,
    Job,
    Leave,
    Pause,
    Resize,
    Resume,
    Revoke,
    Settle,
    Warn,
)
from holdfast.client.handlers.own_context import in_own_context
from holdfast.client.handlers.pruning import Pruning
from holdfast.client.handlers.replaying import LEAVE_GRACE, Replaying
from holdfast.client.handlers.scope import Scope
from holdfast.client.handlers.solo import Process, Solo
from holdfast.client.handlers.spans import Spans
from holdfast.client.handlers.subscriber import Handler
from holdfast.client.handlers.threads import Threads
from holdfast.client.handlers.timers import Timer, Timers
from holdfast.client.handlers.unknown_types import UnknownTypes
from holdfast.client.model.events import ReplayOffered
from holdfast.client.model.handler_errors import LeaseOverdue, LeaseUnconfirmed, PayloadError, RunBroken
from holdfast.client.model.types import Record
from holdfast.common.log_limit import LogLimit
from holdfast.common.worker_states import WorkerState, WorkerStatus
from holdfast.errors import (
    HoldfastError,
    InternalError,
    InvalidArgumentError,
    UnknownReplayError,
)

logger = logging.getLogger(__name__)

#: The seconds between checks of deadlines, while any deadline is pending.
SWEEP = 0.1
#: A worker task yields to the event loop after this many seconds, so that heartbeats are sent.
_TURN = 0.01
#: A replay yields sooner, because a live record needs several turns of the loop to reach its handler.
_REPLAY_TURN = 0.0002
#: The ``ack_timeout`` of a group whose definition names none.
_ACK_TIMEOUT = 30.0
#: The seconds to wait at the end for calls that ignore their cancellation, and for brokers after ``abort``.
_LAST_WAIT = 1.0


class Runner:
    """Calls a handler with the records of a connection, until it is stopped.

    Each call starts with the context variables of the code that made the runner.

    Args:
        transaction: needed by handlers of ``exactly_once`` groups.
        timers: the clock for timeouts, breakers and grace periods. The default is the event loop.
        links: see ``Spans``.
        join_replay: makes the runner of a named replay, or None if this runner joins no replay.
        live: the runner of the live records, if this one runs a replay beside it.
        scope: what the handlers of the worker share.
        process: the runners that pause while a suspect runs. By default these are this runner and ``live``.
        on_begin: is told of each call before it begins.

    Attributes:
        joined: the group has accepted this member, and the connection has not failed since.
        replays: joins and leaves the replays that the group offers.

    Raises:
        InvalidArgumentError: an exactly-once handler has no ``transaction``.
    """

    def __init__(
        self,
        handler: Handler[Any, Any],
        connection: GroupConnection,
        *,
        transaction: OpenTransaction | None = None,
        timers: Timers | None = None,
        links: bool = False,
        join_replay: Callable[[ReplayOffered], Runner] | None = None,
        live: Runner | None = None,
        scope: Scope | None = None,
        process: Process | None = None,
        on_begin: Callable[[Job], None] | None = None,
    ) -> None:
        self.handler = handler
        self.joined = False
        self._connection = connection
        self._once = handler.options.semantics == "exactly_once"
        if self._once and transaction is None:
            raise InvalidArgumentError(f"{handler!r} needs transactions", metadata={"field": "transaction"})
        self._batches = handler.options.batch is not None
        self._live = live
        self._on_begin = on_begin
        #: The runner that shares the slots with this one, while there is one.
        self._beside = live
        unknown = UnknownTypes(handler)
        self._core: RunnerCore = RunnerCore(
            handler.options,
            threaded=not handler.signature.is_async,
            live=None if live is None else live._core,
            choose=handler.choose,
            skips=unknown.skips if handler.options.on_unknown_type == "skip" else None,
        )
        self._threads: Threads = (
            live._threads
            if live
            else Threads(handler.options.concurrency, f"holdfast-{handler.options.group}")
        )
        self._spans = Spans(handler.options.group, links=links)
        self._loop = asyncio.get_running_loop()
        self._from_threads = FromThreads(connection, self._loop.call_soon_threadsafe)
        self._timers: Timers = timers or self._loop
        opens = transaction if self._once else None
        self._invoking = {
            each: Invoking(each, connection, opens, scope or Scope(), self._timers.time, self._commits)
            for each in {handler, *handler.parts}
        }
        self._failure_log = FailureLog(logger, handler.name, handler.options, self._core.policy, unknown)
        process = live._solo.process if live else process or Process()
        self._solo: Solo = Solo(process, self._core, connection, self._timers, self._do, self._spawn)
        self._lease_warnings = LogLimit(1)
        self._side_tasks: set[asyncio.Task[None]] = set()
        self._lease_wait: asyncio.Task[None] | None = None
        self._calls = Calls(handler.name, self._timers)
        self._hooks = Hooks(
            handler.options.on_assigned,
            handler.options.on_revoked,
            name=handler.name,
            timeout=handler.options.timeout,
            calls=self._calls,
            timers=self._timers,
            spawn=self._spawn,
            opened=self._opened,
            let_go=self._let_go,
        )
        self._pruning = Pruning(
            handler.options.prune,
            handler.options.prune_every,
            name=handler.name,
            group=handler.options.group,
            state=lambda: (scope or Scope()).state,
            calls=self._calls,
            timers=self._timers,
            spawn=self._spawn,
            committed=lambda: connection.committed,
        )
        #: Calls run in copies of the creator's context, which keeps their variables apart.
        self._context = copy_context()
        #: The begun jobs that wait for a free worker task.
        self._begun: deque[Job] = deque()
        self._idle: deque[asyncio.Future[None]] = deque()
        self._workers: list[asyncio.Task[None]] = []
        #: Maps each running call to its worker task.
        self._at: dict[Job, asyncio.Task[Any]] = {}
        self._main: asyncio.Task[Any] | None = None
        self._closing = False
        self._at_once = False
        #: The timeout for leaving the group, which is set while the member leaves.
        self._leaving: asyncio.Timeout | None = None
        self._room = asyncio.Event()
        self._over = asyncio.Event()
        self._timer: Timer | None = None
        #: The monotonic time at which the timer fires.
        self._timer_at = math.inf
        self._failure: BaseException | None = None
        self.replays: Replaying | None = None
        if join_replay is not None:
            self.replays = Replaying(handler.options.group, join_replay, self._timers, self._fail)
        if live is not None:
            live._share_slots(self)

    # -- for its owner ----------------------------------------------------------------

    async def run(self) -> None:
        """Handle records until ``stop``, then leave the group.

        If this task is cancelled, the runner gives all records back and leaves at once.

        Raises:
            HoldfastError: the connection failed.
            SystemExit, KeyboardInterrupt: a handler raised it.
        """
        self._main = asyncio.current_task()
        self._solo.start()
        reader = self._spawn(self._read())
        self._pruning.start()
        try:
            await self._over.wait()
            self._pruning.end()
            if not self._at_once:
                await self._hooks.leave(max(self._core.stop_at - self._timers.time(), LEAST))
            await self._leave()
            if self.replays is not None:
                await self.replays.wait()
        except asyncio.CancelledError:
            # The client may stay open, and a member without a runner would keep its partitions forever.
            self.abort()
            await self._leave()
            if self.replays is not None:
                await self.replays.wait()
            raise
        finally:
            self._closing = True
            self._pruning.end()
            self._hooks.end()
            self._calls.end()
            self._do(self._core.abort(self._timers.time()))
            self._solo.end()
            if self._timer is not None:
                self._timer.cancel()
            tasks = [reader, *self._workers, *filter(None, [self._lease_wait, self._solo.task])]
            tasks += self._side_tasks
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=_LAST_WAIT)
            if self._live is None:
                self._threads.close()
            else:
                self._live._share_slots(None)
        if self._failure is not None:
            raise self._failure

    def stop(self, grace: float = 30.0) -> None:
        """Stop beginning calls, and cancel those still running after ``grace`` seconds. ``run`` returns."""
        if self.replays is not None:
            self.replays.stop(grace)
        self._do(self._core.stop(self._timers.time(), grace))

    def abort(self) -> None:
        """Cancel the running calls, give their records back and leave at once. ``run`` returns."""
        if self._leaving is not None and not self._at_once:
            self._leaving.reschedule(self._loop.time() + _LAST_WAIT)
        self._at_once = True
        if self.replays is not None:
            self.replays.abort()
        self._hooks.end()
        self._calls.end()
        self._do(self._core.abort(self._timers.time()))

    async def _leave(self) -> None:
        """Leave the group once the outcomes are durable; after ``abort``, wait only briefly."""
        try:
            async with asyncio.timeout(_LAST_WAIT if self._at_once else None) as self._leaving:
                await self._connection.close()
        except TimeoutError:
            text = "%s: the brokers did not answer at shutdown; unconfirmed records are delivered again"
            logger.warning(text, self.handler.name)
        except HoldfastError as error:
            self._failure = self._failure or error
        finally:
            self._leaving = None

    def in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine until it ends, or until ``run`` does."""
        self._side_tasks.add(task := self._spawn(work))
        task.add_done_callback(self._side_tasks.discard)

    def welcomed(self) -> None:
        """Adopt the group's retry and dead-letter policy after joining."""
        self.joined = True
        if self._connection.definition is not None:
            self._core.policy.learn(self._connection.definition)

    def set_commits(self, *, free_slots: bool) -> None:
        """Say whether a call may give up its slot while it waits for its commit."""
        self._core.commits_free_slots = free_slots

    def lost(self, topic: str, partition: int, offset: int) -> None:
        """Drop a record that was taken from this member."""
        self._do(self._core.lost(topic, partition, offset))

    def assigned(self, fences: Mapping[Partition, int]) -> None:
        """Take a new assignment: this member's partitions, each with its fence."""
        self._do(self._core.assigned(fences))

    def revoke(self, topic: str, partition: int, within: float = 0.0) -> None:
        """Hand a partition over to another member in at most ``within`` seconds."""
        self.take_settled()
        self._do(self._core.revoke(topic, partition, self._timers.time(), within))

    def take_settled(self) -> None:
        """Queue the at-most-once records that have arrived, because no other member will get them."""
        if self.handler.options.settled_before:
            self._deliver(list(iter(self._connection.take_one, None)))

    def offered(self, offer: ReplayOffered) -> None:
        """Take the live group's offer of a named replay, or the news that this runner's replay is done."""
        if self.replays is not None:
            self.replays.offered(offer)
        elif self._live is not None and self._live.replays is not None and not offer.name:
            self._live.replays.finished()

    def _share_slots(self, replay: Runner | None) -> None:
        self._beside, self._core.beside = replay, None if replay is None else replay._core
        self._do(self._core.fill(self._timers.time()))

    def _opened(self, partitions: Sequence[Partition]) -> None:
        self._do(self._core.opened(partitions, self._timers.time()))

    def _let_go(self, partition: Partition) -> None:
        if self._core.parted(partition):
            self._connection.let_go(*partition)

    @property
    def ack_timeout(self) -> float:
        """Return the seconds of silence after which brokers take the records back."""
        definition = self._connection.definition
        if definition is None:
            return self.handler.options.ack_timeout or _ACK_TIMEOUT
        return definition.ack_timeout_ms / 1000

    @property
    def busy(self) -> int:
        """Return the number of running calls, those of a replay included."""
        return self._core.busy + (0 if self._beside is None else self._beside._core.busy)

    @property
    def status(self) -> WorkerStatus:
        """Tell whether a call can begin, and if not, why. Any thread may ask."""
        status, options = self._core.status(self._timers.time()), self.handler.options
        if not status.state.is_ready:
            return status
        if self._hooks.stalled:
            if self._calls.is_hung:
                return WorkerStatus(WorkerState.STUCK, "all threads for hooks hang in calls that timed out")
            return WorkerStatus(WorkerState.WAITING, "on_assigned fails, or takes long")
        if not self.joined:
            return WorkerStatus(WorkerState.WAITING, f"it is not in its group {options.group}")
        if self._connection.absent_topics.issuperset(options.topics):
            return WorkerStatus(WorkerState.WAITING, "all its topics were deleted, or removed from its group")
        return status

    # -- records in ---------------------------------------------------------------------

    async def _read(self) -> None:
        try:
            while True:
                while self._core.room < 1:
                    self._room.clear()
                    await self._room.wait()
                records = await self._connection.take(self._core.room)
                if not records:
                    break
                self._deliver(records)
        except UnknownReplayError as error:
            self._failure = self._failure or error
            self.stop(LEAVE_GRACE)  # Cancelling a replay must not interrupt a handler's effects.
            return
        except HoldfastError as error:
            self._fail(error)
        # No outcome can be reported any more, so the running calls get no grace period.
        self.stop(0.0)

    def _deliver(self, records: list[Record]) -> None:
        selected = self._connection.broker_selects_copies
        self._do(self._core.deliver(records, self._timers.time(), selected=selected))

    # -- decisions out --------------------------------------------------------------------

    def _do(self, decisions: list[Decision], ended: Job | None = None) -> None:
        """Carry out the core's decisions, then offer free slots to the live and the replay runner."""
        self._carry_out(decisions, ended)
        if self._beside is not None:
            live, replay = (self, self._beside) if self._live is None else (self._live, self)
            for runner in (live, replay):
                runner._carry_out(runner._core.fill(self._timers.time()))

    def _carry_out(self, decisions: list[Decision], ended: Job | None = None) -> None:
        """Carry out the core's decisions, and set the timer for its next deadline.

        Args:
            ended: the call whose end led to them.
        """
        for decision in decisions:
            match decision:
                # These two cases run for every record, and a pattern that captures fields is slow.
                case Settle():
                    self._tell(decision.record, decision.verdict)
                case Begin():
                    self._begin(decision.job)
                case Cancel(job):
                    task = self._at.get(job)
                    if task is not None:
                        task.cancel()
                case Pause(breaker):
                    self._connection.pause(breaker=breaker)
                case Resume(limit):
                    self._connection.resume(limit)
                case Resize(count):
                    self._connection.set_max_in_flight(count)
                case Warn(text, records, call):
                    self._failure_log.warn(text, records, call or ended)
                    if call is not None:
                        self._failure_log.abandoned(call, decisions)
                case Assign(partitions):
                    self._hooks.assigned(partitions)
                case Revoke(partition, until):
                    self._hooks.revoked(partition, until)
                case Leave():
                    self._over.set()
        if self._core.is_held or self._core.suspect is not None:
            self._solo.look()
        if self._core.room > 0:
            self._room.set()
        # A batch that waits to be filled may have set the timer for much later.
        if (self._timer is None or self._batches) and self._core.watched:
            sweep = self._timers.time() + SWEEP
            if sweep < self._timer_at:
                self._look_at(sweep)
        if self._batches:
            due = self._core.batch_due
            if due is not None and due < self._timer_at:
                self._look_at(due)

    def _look_at(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = at
        self._timer = self._timers.call_later(max(at - self._timers.time(), 0.0), self._sweep)

    def _sweep(self) -> None:
        self._timer, self._timer_at = None, math.inf
        self._do(self._core.tick(self._timers.time()))

    def _tell(self, record: Record, verdict: Verdict) -> None:
        connection = self._connection
        match verdict.outcome:
            case Outcome.ACK:
                if not self._once:  # In an exactly-once group, the commit has settled the record.
                    connection.ack(record)
            case Outcome.RETRY:
                connection.nack(record, verdict.delay, verdict.error)
            case Outcome.REJECT:
                connection.reject(record, verdict.error)
            case Outcome.PARK:
                connection.park(record, verdict.delay, verdict.error)
            case Outcome.RELEASE:
                connection.release(record)

    def _begin(self, job: Job) -> None:
        if self._on_begin is not None:
            self._on_begin(job)
        if not (job.handler or self.handler).signature.is_async:
            for each in job.batch:  # The handler may settle its record itself, from its thread.
                each.record = settled_through(each.record, self._from_threads)
            self._threads.submit(partial(self._context.copy().run, self._call_in_thread, job))
            return
        self._begun.append(job)
        while self._idle:
            waiter = self._idle.popleft()
            if not waiter.done():
                waiter.set_result(None)
                return
        if len(self._workers) < self.handler.options.concurrency + len(self._core.committing):
            self._workers.append(self._spawn(self._work()))

    def _commits(self, job: Job, seconds: float) -> None:
        if self._core.commits(job, seconds, now := self._timers.time()):
            # Timers and log lines of other records must not inherit this call's span.
            self._context.run(self._do, self._core.fill(now))

    def _ended(self, job: Job, error: BaseException | None, apart: Apart) -> None:
        if error is None and not apart and not job.told:
            self._do(self._core.ended(job, None, self._timers.time()))
            return
        if error is not None and not isinstance(error, Exception | asyncio.CancelledError):
            self._fail(error)
        if isinstance(error, LeaseUnconfirmed) and not (self._core.awaits_leases or self._closing):
            self._core.awaits_leases = True
            self._lease_wait = self._spawn(self._wait_for_leases())
        late, halved = job.told, error is not None and self._core.halves(job, error)
        decisions = self._core.ended(job, error, self._timers.time(), apart)
        if late:
            if not self._core.left:
                self._failure_log.ended_late(job)
        elif isinstance(error, LeaseUnconfirmed | LeaseOverdue | RunBroken):
            if self._lease_warnings.allows(self._timers.time()):
                logger.warning("%s: %s %s", self.handler.name, job.place, error)
        elif error is not None and halved:
            self._failure_log.halved(job, error)
        else:
            for each, unfit in apart.items():
                self._failure_log.unfit(job, each, unfit, decisions)
            if isinstance(error, PayloadError):
                self._failure_log.unfit(job, job, error, decisions)
            elif error is not None:
                self._failure_log.failed(job, error, decisions, apart)
        self._do(decisions, job)

    def _fail(self, error: BaseException) -> None:
        self._failure = self._failure or error
        self.stop()

    # -- calls --------------------------------------------------------------------------

    def _check_lease(self, job: Job) -> None:
        """Cancel a call before it begins if the lease of one of its records may have run out."""
        is_confirmed = self._connection.may_begin()
        for each in job.batch if job.company else (job,):
            if each.lost or not is_confirmed:
                raise LeaseUnconfirmed("is not begun until the leader confirms its lease")
            if self._connection.is_overdue(each.record):
                raise LeaseOverdue("is given back, because it has waited here for the group's max_lease")
            if self.handler.options.ordering == "key" and is_behind_break(each.record):
                raise RunBroken("is given back, because an earlier record of its key has to come first")

    async def _wait_for_leases(self) -> None:
        try:
            if await self._connection.wait_for_leases():
                self._core.awaits_leases = False
                self._do(self._core.fill(self._timers.time()))
                return
        except HoldfastError as error:
            self._fail(error)
        self.stop()  # ``_read`` does not notice a closed connection while the queues are full.

    def _call_in_thread(self, job: Job) -> None:
        error: BaseException | None = None
        apart: Apart = {}
        try:
            self._check_lease(job)
            with self._spans.around(job):
                job.within = copy_context()
                self._invoking[job.handler or self.handler].call_plain(job, apart)
        except BaseException as raised:  # noqa: BLE001  (whatever it is, the record needs its outcome)
            error = raised
        try:
            self._loop.call_soon_threadsafe(self._ended, job, error, apart, context=self._context)
        except RuntimeError:
            logger.debug("%s ended after its loop was closed", self.handler.name)

    async def _work(self) -> None:
        """Run calls one after another in this worker's task.

        A task for each record would cost as much as many handlers do.
        """
        me = asyncio.current_task()
        assert me is not None
        turned = self._loop.time()
        while True:
            while not self._begun:
                await self._rest(me)
            await self._handle(self._begun.popleft(), me)
            now = self._loop.time()
            if now - turned > (_TURN if self._live is None else _REPLAY_TURN):
                await asyncio.sleep(0)
                turned = now

    async def _handle(self, job: Job, me: asyncio.Task[Any]) -> None:
        error: BaseException | None = None
        apart: Apart = {}
        self._at[job] = me
        try:
            self._check_lease(job)
            if job.given_up:
                raise asyncio.CancelledError
            with self._spans.around(job):
                job.within = copy_context()
                await in_own_context(self._invoking[job.handler or self.handler].call(job, apart))
        except GeneratorExit:
            raise
        except BaseException as raised:  # noqa: BLE001  (whatever it is, the record needs its outcome)
            error = raised
        finally:
            del self._at[job]
        torn_down = self._torn_down(me)
        if torn_down:
            self.stop(0.0)
        self._ended(job, error, apart)
        if torn_down:
            raise asyncio.CancelledError

    async def _rest(self, me: asyncio.Task[Any]) -> None:
        """Wait for the next job."""
        waiter = self._loop.create_future()
        self._idle.append(waiter)
        try:
            await waiter
        except asyncio.CancelledError:
            # A cancellation that arrives after its call has ended must not stop the worker task.
            if self._torn_down(me):
                raise

    def _torn_down(self, me: asyncio.Task[Any]) -> bool:
        """Tell whether the runner itself is being cancelled; clear a cancellation meant for one call."""
        if not me.cancelling():
            return False
        if self._closing or (self._main is not None and self._main.cancelling()):
            return True
        while me.cancelling():
            me.uncancel()
        return False

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work, context=self._context.copy())
        task.add_done_callback(self._stopped)
        return task

    def _stopped(self, task: asyncio.Task[None]) -> None:
        """Fail the runner if one of its own tasks crashed, so that no record waits for that task."""
        if not task.cancelled() and (failure := task.exception()) is not None:
            logger.error("%s: its runner stopped unexpectedly", self.handler.name, exc_info=failure)
            self._fail(InternalError(f"the runner stopped unexpectedly: {failure!r}"))
