"""Runs handlers: joins their groups, makes their dead-letter topics, ends with the process."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

from holdfast.client.consuming.membership import Membership
from holdfast.client.handlers.event_log import EventLog
from holdfast.client.handlers.group_setup import GroupSetup, filter_warnings, other_topics
from holdfast.client.handlers.loop_watch import LoopWatch
from holdfast.client.handlers.runner import Runner
from holdfast.client.handlers.subscriber import Handler, Options
from holdfast.client.model.events import Assigned, Lost, ReplayOffered, Revoking, SubscriptionEvent, Welcomed
from holdfast.client.model.types import Record, TopicInfo
from holdfast.client.publishing.transaction import Transaction
from holdfast.errors import (
    FailedPreconditionError,
    HoldfastError,
    PermissionDeniedError,
    TopicExistsError,
    UnauthenticatedError,
    UnknownTopicError,
)
from holdfast.text.plain_text import plain
from holdfast.v1 import bus_pb2

logger = logging.getLogger(__name__)

#: A dead letter is its record and what became of it: so much more the topic has to take.
_DEAD_LETTER_ROOM = 16 << 10
#: They end a program in order.
SIGNALS = (signal.SIGTERM, signal.SIGINT)


def pass_on(event: SubscriptionEvent, runner: Runner) -> None:
    """Pass a member's event on to its runner, if it matters there."""
    if isinstance(event, Lost):
        runner.lost(event.topic, event.partition, event.offset)
    elif isinstance(event, Assigned):
        runner.assigned(event.fences)
    elif isinstance(event, Welcomed):
        runner.welcomed()
    elif isinstance(event, ReplayOffered):
        runner.offered(event)
    elif isinstance(event, Revoking):
        for topic, partition in event.partitions:
            runner.revoke(topic, partition, event.within)


@asynccontextmanager
async def settling(transaction: Transaction, records: Sequence[Record]) -> AsyncIterator[Transaction]:
    """Run a handler's transaction, which must settle these records or fail the call.

    Raises:
        FailedPreconditionError: the handler gave it up, or caught the error of its commit, and went on.
        HoldfastError: of its commit.
    """
    for record in records:
        transaction.consume(record)
    async with transaction:
        yield transaction
    if not transaction.committed:
        raise FailedPreconditionError("the handler returned, but its transaction was not committed")


async def failure_of(runner: Runner) -> BaseException | None:
    """Run a runner and return its error: raising a handler's SystemExit here would end the whole loop."""
    try:
        await runner.run()
    except asyncio.CancelledError:
        raise
    except BaseException as error:  # noqa: BLE001  (raised by ``HandlerHost.run``)
        return error
    return None


def member_ids(member_id: str | None, groups: Iterable[str]) -> Iterator[str | None]:
    """Yield a member id for each handler, given their groups; handlers of one group get different ids."""
    members: Counter[str] = Counter()
    for group in groups:
        members[group] += 1
        yield member_id if member_id is None or members[group] == 1 else f"{member_id}.{members[group]}"


class HandlerHost:
    """Runs the handlers of one client. The arguments are the client's methods of the same names.

    Args:
        join: makes a member of a handler's group.
        links: see ``Spans``.
    """

    def __init__(
        self,
        topic: Callable[[str], Awaitable[TopicInfo]],
        create_topic: Callable[..., Awaitable[TopicInfo]],
        join: Callable[..., Membership],
        transaction: Callable[[], Transaction],
        *,
        links: bool = False,
    ) -> None:
        self._links = links
        self.handlers: list[Handler[Any, Any]] = []
        self._topic = topic
        self._create_topic = create_topic
        self._join = join
        self._begin = transaction
        self._running = False
        #: Where it runs, or ran last.
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._runners: list[Runner] = []
        self._stopped = False
        #: There was a signal.
        self._signalled = False
        #: A handler was replaced, so the runners end and start again.
        self._restarts = False
        self._grace = 0.0

    def add(self, handler: Handler[Any, Any]) -> None:
        """Register a handler in place of its earlier definitions. Any thread may call this."""
        kept = [other for other in self.handlers if not handler.redefines(other)]
        replaces = len(kept) < len(self.handlers)
        self.handlers[:] = [*kept, handler]
        if replaces:
            logger.info("%r was defined again, and replaces its earlier definition", handler)
            if self._running and self._loop is not None:
                self._loop.call_soon_threadsafe(self._restart)

    def _restart(self) -> None:
        self._restarts = bool(self._runners)
        for runner in self._runners:
            runner.stop(self._grace)

    async def run(
        self,
        *,
        grace: float,
        signals: bool,
        member_id: str | None = None,
        static_grace: float | None = None,
    ) -> None:
        """Handle records until ``stop``, or a signal; then drain, settle and leave.

        Raises:
            FailedPreconditionError: there are no handlers, or they run already.
            HoldfastError: a group could not be joined, or was lost for good; the others were stopped.
            SystemExit, KeyboardInterrupt: a handler did; the others were stopped.
        """
        try:
            await self._run(grace, signals, member_id, static_grace)
        except Exception as error:
            # A web server awaits this task only at shutdown, so the error would be unseen until then.
            unexpected = None if isinstance(error, HoldfastError) else error
            logger.error("run() ends with an error: %s", plain(str(error)), exc_info=unexpected)
            raise

    async def _run(
        self, grace: float, signals: bool, member_id: str | None, static_grace: float | None
    ) -> None:
        self.check()
        self._grace = grace
        self._loop, self._thread = asyncio.get_running_loop(), threading.current_thread()
        self._running, self._stopped, self._signalled = True, False, False
        undo: list[Callable[[], object]] = []
        try:
            for handler in self.handlers:
                await self._make_dead_letter_topic(handler.options)
            undo = self._catch_signals(grace) if signals else []
            while not self._stopped:
                self._restarts = False
                ids = member_ids(member_id, [handler.options.group for handler in self.handlers])
                self._runners = [
                    self._runner(handler, each, static_grace)
                    for handler, each in zip(self.handlers, ids, strict=True)
                ]
                await self._all(grace)
        finally:
            self._running, self._runners = False, []
            for each in undo:
                each()

    def check(self) -> None:
        """Check that the handlers can be run.

        Raises:
            FailedPreconditionError: there are no handlers, or they run already.
        """
        if not self.handlers:
            raise FailedPreconditionError(
                "no handlers: decorate functions with @bus.subscriber(...), or give bus.include() those that "
                "@holdfast.subscriber(...) made"
            )
        if self._running:
            raise FailedPreconditionError(
                "the handlers of this client run already; for more of them at once raise concurrency="
            )

    def stop(self, grace: float) -> None:
        """Stop the handlers; running calls have ``grace`` seconds. If repeated, the earliest end counts.

        Any thread may call it, that of a handler, say.
        """
        if self._running and self._loop is not None and threading.current_thread() is not self._thread:
            self._loop.call_soon_threadsafe(self.stop, grace)
            return
        running = sum(runner.busy for runner in self._runners)
        if running and not self._stopped:
            text = "stopping when what runs has ended (calls: %d, at most %g s)%s"
            if self._signalled:
                logger.warning(text, running, grace, "; a second signal cancels it")
            else:  # The program asked for it, often from the one call that is running.
                logger.info(text, running, grace, "")
        self._stopped = True
        for runner in self._runners:
            runner.stop(grace)

    def interrupt(self, grace: float) -> None:
        """Handle Ctrl-C or SIGTERM: stop gracefully on the first signal, and at once on the second."""
        if not self._signalled:
            self._signalled = True
            self.stop(grace)
            return
        running = sum(runner.busy for runner in self._runners)
        if running:
            logger.warning("stopping at once; calls cancelled and given back: %d", running)
        for runner in self._runners:
            runner.abort()

    async def _all(self, grace: float) -> None:
        tasks = [asyncio.ensure_future(failure_of(runner)) for runner in self._runners]
        runners = tuple(self._runners)
        watch = LoopWatch(self.handlers, lambda: min(runner.ack_timeout for runner in runners))
        watch.start()
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not self._stopped and not self._restarts:
                # One has failed, or the client is closed: the others end in order.
                self.stop(grace)
            await asyncio.wait(tasks)
        finally:
            watch.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        for task in tasks:
            if not task.cancelled() and (error := task.result()) is not None:
                raise error

    def _runner(
        self,
        handler: Handler[Any, Any],
        member_id: str | None,
        static_grace: float | None,
        replay: ReplayOffered | None = None,
        live: Runner | None = None,
    ) -> Runner:
        """Join a handler's group, or a replay of the group beside its ``live`` runner."""
        options = handler.options
        event_log = EventLog(options.group, asyncio.get_running_loop().time)

        def heard(event: SubscriptionEvent) -> None:
            event_log.hear(event)
            if isinstance(event, Welcomed) and replay is None and connection.definition is not None:
                has = connection.definition
                for note in (*other_topics(handler, has), *filter_warnings(handler, has)):
                    event_log.warn_once(note)
            pass_on(event, runner)

        def join_replay(offer: ReplayOffered) -> Runner:
            return self._runner(handler.for_replays or handler, connection.member_id, None, offer, runner)

        connection = self._join(
            options.group,
            options.definition(),
            takes_replays=handler.for_replays is not None,
            replay=None
            if replay is None
            else bus_pb2.ReplayOffer(name=replay.name, id=replay.id, rate=replay.rate),
            max_in_flight=options.capacity if replay is None else options.replay_capacity(replay.rate),
            prefetch_bytes=options.prefetch_bytes,
            queues=True,
            concurrency=options.at_risk,
            member_id=member_id,
            static_grace=static_grace,
            lets_go=options.lets_go,
            own_topics=True,
            on_event=heard,
        )
        if replay is None:
            connection.on_refusal = GroupSetup(handler, self._make_dead_letter_topic).recover
        runner = Runner(
            handler,
            connection,
            transaction=self._transaction,
            links=self._links,
            join_replay=join_replay if handler.for_replays else None,
            live=live,
        )
        return runner

    def _transaction(self, records: Sequence[Record]) -> AbstractAsyncContextManager[Transaction]:
        return settling(self._begin(), records)

    async def _make_dead_letter_topic(self, options: Options) -> None:
        """Create a missing dead-letter topic like the first source topic, unless that is missing, too."""
        name = options.dead_letter
        if name is None or not options.create_dead_letter:
            return
        try:
            await self._topic(name)
        except (PermissionDeniedError, UnauthenticatedError):
            # A member of a defined group needs no grant on the topic. If this worker has to define the
            # group, the join is refused and names the grant.
            return
        except UnknownTopicError:
            source = await self._source(options.topics)
            if source is None:
                return  # The handler waits for its topics, and then comes back here.
            partitions, largest = source
            try:
                await self._create_topic(
                    name,
                    partitions=partitions,
                    max_record_bytes=largest + _DEAD_LETTER_ROOM if largest else 0,
                )
            except TopicExistsError:
                return  # another process of these handlers was faster
            logger.info("made the dead-letter topic %s of group %s", name, options.group)

    async def _source(self, topics: Sequence[str]) -> tuple[int, int] | None:
        """Return the partitions and record size limit of the first existing topic.

        Without one, return the defaults (0) if there is a pattern, and otherwise None.
        """
        for name in topics:
            if "*" not in name and "?" not in name:
                try:
                    topic = await self._topic(name)
                except UnknownTopicError:
                    continue
                return topic.partitions, topic.max_record_bytes
        return (0, 0) if any("*" in name or "?" in name for name in topics) else None

    def _catch_signals(self, grace: float) -> list[Callable[[], object]]:
        if threading.current_thread() is not threading.main_thread():
            return []
        loop = asyncio.get_running_loop()
        undo: list[Callable[[], object]] = []

        def ask(number: int) -> None:
            logger.info("%s", signal.Signals(number).name)
            self.interrupt(grace)

        for number in SIGNALS:
            before = signal.getsignal(number)
            try:
                loop.add_signal_handler(number, ask, number)
            except NotImplementedError:  # The event loops of Windows have no signal handlers.
                signal.signal(number, lambda caught, _: loop.call_soon_threadsafe(ask, caught))
            else:
                undo.append(partial(loop.remove_signal_handler, number))
            undo.append(partial(signal.signal, number, before))
        return undo
