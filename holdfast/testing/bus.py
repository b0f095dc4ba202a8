"""Handlers in memory and in virtual time.

Messages between members and the broker are exchanged in turns. Between two turns the event loop runs until
nobody who was woken is still on the way. Real time decides one thing only: a call that is under way may wait
for a thread or for I/O. It is waited for, for ``patience`` real seconds after the last thing that happened,
and then taken for one that hangs, so that timeouts can be tested.

By itself it has no ``replay``, no groups but those of the handlers, and nothing is redriven or discarded. A
client that it is given has all that (``stand_in``).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from itertools import count
from types import TracebackType
from typing import Any, ClassVar, cast

import grpc

from holdfast.client.calls import dead_letter_requests as dead_letters
from holdfast.client.calls.dead_letter_requests import DeadLetter
from holdfast.client.calls.erasing import EraseCalls
from holdfast.client.calls.replays import NamedReplayCalls
from holdfast.client.calls.routes import set_route_request
from holdfast.client.calls.timers import TimerCalls
from holdfast.client.client import Client
from holdfast.client.handlers.calls import SideCall
from holdfast.client.handlers.group_setup import filter_warnings
from holdfast.client.handlers.host import failure_of, pass_on, settling
from holdfast.client.handlers.job import Job
from holdfast.client.handlers.subscriber import Handler, Options, Subscribe, subscriber
from holdfast.client.model.cut import Cut, from_cut
from holdfast.client.model.encoding import Value, to_value
from holdfast.client.model.events import ReplayOffered, SubscriptionEvent, Welcomed
from holdfast.client.model.inputs import HeadersInput, Key
from holdfast.client.model.parameters import method_like_function
from holdfast.client.model.positions import Place
from holdfast.client.model.routes import RouteInfo, from_route
from holdfast.client.model.times import Duration, Milliseconds, Time, seconds_of, to_ms, to_seconds, to_wait
from holdfast.client.model.types import Ack, Batch, Record
from holdfast.client.options import ClientOptions
from holdfast.client.publishing.transaction import Transaction
from holdfast.client.telemetry.publish_spans import TransactionSpans
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import REAL
from holdfast.client.transport.endpoint import Method
from holdfast.client.transport.failures import from_rpc
from holdfast.cluster.group_definition import sources_of
from holdfast.errors import ClosedError, HoldfastError, InternalError, InvalidArgumentError
from holdfast.records import decode_batch
from holdfast.rpc.services.admin.routes import RouteService
from holdfast.rpc.services.consume.cuts import CutService
from holdfast.rpc.services.groups.dead_letters import to_message
from holdfast.rpc.services.publish.transact import TransactService, written_topics
from holdfast.testing.broker import PARTITIONS, LocalBroker
from holdfast.testing.clock import EPOCH, VirtualClock
from holdfast.testing.member import LocalMember, LocalRunner
from holdfast.testing.services import MOMENT, LocalNode
from holdfast.testing.stand_in import StandIn
from holdfast.v1 import bus_pb2, routes_pb2, timers_pb2, topics_pb2

logger = logging.getLogger(__name__)

#: Turns of the event loop after which nobody who was woken is still on the way.
_TURNS = 5
#: Turns within which a table gets a heartbeat and checks its topic.
_HEARTBEAT_TURNS = 20
#: Turns without real time between them; then the loop rests, for threads and I/O.
_BUSY_TURNS = 100
_REST = 0.0005
#: Steps within a second of virtual time, and at one moment.
_STEPS = 100_000
#: Time does not stand still, in seconds.
_LEAST = 1e-6
#: The timeout of calls that name none.
_TIMEOUT_S = 30.0
#: As brokers are asked for it by ``HandlerHost``.
_DEAD_LETTER_ROOM = 16 << 10


@dataclass(eq=False, slots=True)
class _Running:
    """A handler as a member of its group."""

    handler: Handler[Any, Any]
    member: LocalMember
    runner: LocalRunner
    task: asyncio.Task[BaseException | None]
    #: Its part in the named replay that it joined last.
    replay: _Running | None = None


class TestBus(EraseCalls, TimerCalls, NamedReplayCalls):
    """Runs handlers against the rules of brokers, without a broker: no server, no sockets, no disk.

    ::

        async with TestBus() as bus:
            bus.include(bill)
            await bus.publish("orders", Order(id=1))
            await bus.settle()
            await bus.advance(60)
            assert bus.attempts("billing", "orders") == [1, 2]

    Groups, retries, order, leases and dead letters are those of a broker: the same state machine and the
    same delivery. Time passes only when ``advance`` says so; in handlers ``bus.clock.sleep`` and
    ``bus.clock.now`` go by it, ``asyncio.sleep`` does not.

    Given the program's own client, it takes the place of that client's brokers until the block ends, and runs
    its handlers: they publish as they do in production, and whatever that refuses is refused here::

        async with TestBus(app.bus) as test:
            await test.publish("orders", Order(id=1))
            await test.settle()
            assert test.records("invoices")

    Topics have to be created then, except those that the handlers read.

    Args:
        client: the closed client of the program under test. Without one, topics are created on first use.
        patience: the real seconds to wait for a call that is blocked on something other than this bus. After
            that, the test continues without it.
        start: the initial virtual time, as a datetime with a time zone.

    Attributes:
        clock: the virtual clock.
    """

    #: Not a test, whatever its name says to test runners.
    __test__: ClassVar[bool] = False

    def __init__(
        self, client: Client | None = None, *, patience: Duration = 1.0, start: datetime | str = EPOCH
    ) -> None:
        if not isinstance(client, Client | None):
            raise InvalidArgumentError(
                f"client must be one of holdfast.connect(), not a {type(client).__name__}",
                metadata={"field": "client"},
            )
        self.clock = VirtualClock(start)
        self._patience = to_wait(patience, "patience")
        self.options, self._effects = ClientOptions(), REAL
        self._broker = LocalBroker(self.clock)
        self._stand_in = (
            None if client is None else StandIn(client, self._broker, self._start_handlers, self._stop_all)
        )
        self._connection = cast(Connection, _LocalConnection(self._broker, lambda: self._node))
        self._numbers = count(1)
        self._open: bool | None = None
        self._included: list[tuple[str, Handler[Any, Any]]] = []
        self._running: dict[str, _Running] = {}
        #: Calls that were waited for long enough.
        self._left_alone: set[Job | SideCall] = set()
        self._begun: dict[str, list[Record]] = {}

    @cached_property
    def _node(self) -> LocalNode:
        return LocalNode(self._broker, self.clock)

    async def __aenter__(self) -> TestBus:
        if self._open is not None:
            raise ClosedError("a TestBus is used once; make another one")
        self._open = True
        node = self._node
        for name, handler in self._included:
            self._start(name, handler)
        if self._stand_in is not None:
            await self._stand_in.enter(node, self.clock, self._make_matching_topics)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if self._stand_in is not None:
                await self._stand_in.leave(failed=kind is not None)
        finally:
            await self._end()

    async def _end(self) -> None:
        self._open = False
        for name in list(self._running):
            self.kill(name)
        tasks = [running.task for running in self._running.values()]
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._node.close()

    # -- handlers ----------------------------------------------------------------------

    def include(self, handler: Handler[Any, Any]) -> str:
        """Start a handler. Including it again adds another member to its group.

        The topics that it names and its dead-letter topic are created.

        Returns:
            The member's id, for ``kill``.

        Raises:
            InvalidArgumentError: it was not decorated with ``subscriber``.
        """
        if not isinstance(handler, Handler):
            raise InvalidArgumentError(
                f"{handler!r} is no handler: decorate it with subscriber()", metadata={"field": "handler"}
            )
        name = f"{handler.options.group}-{next(self._numbers)}"
        self._included.append((name, handler))
        if self._open:
            self._start(name, handler)
        return name

    @method_like_function(subscriber)
    def subscriber(self, *topics: Any, **options: Any) -> Subscribe:
        """A decorator, as ``Client.subscriber``."""
        return subscriber(*topics, **options).then(self.include)

    @property
    def members(self) -> list[str]:
        """Return the ids of the running members, such as ``billing-1``, for ``stop`` and ``kill``."""
        return [name for name, running in self._running.items() if not running.task.done()]

    def stop(self, member: str, grace: Duration = 30.0) -> None:
        """Stop a member as SIGTERM does: running calls may finish, and then it leaves its group.

        Args:
            grace: the virtual seconds after which running calls are cancelled and their records released.

        Raises:
            InvalidArgumentError: there is no such member.
        """
        self._member(member).runner.stop(seconds_of(grace, "grace"))

    def kill(self, member: str) -> None:
        """End a member as ``kill -9`` does. Its unsettled records are delivered again.

        Raises:
            InvalidArgumentError: there is no such member.
        """
        running = self._member(member)
        running.member.cut()
        if running.replay is not None:
            running.replay.member.cut()
        running.task.cancel()

    def _start_handlers(self) -> None:
        """Run those of the program's own client that do not run yet."""
        if self._stand_in is not None:
            included = [handler for _, handler in self._included]
            for handler in self._stand_in.handlers:
                if handler not in included:
                    self.include(handler)

    def _stop_all(self, grace: float) -> None:
        for running in self._living():
            running.runner.stop(grace)

    def _member(self, name: str) -> _Running:
        running = self._running.get(name)
        if running is None:
            known = ", ".join(self._running) or "none"
            raise InvalidArgumentError(
                f"no member {name!r}; there are: {known}", metadata={"field": "member"}
            )
        return running

    def restart_broker(self) -> None:
        """Simulate a change of leader: only replicated state survives, and members reconnect."""
        self._node.engine.restart()
        # At once, and not at the next turn: calls that are about to commit need their sessions.
        while self._hand_over():
            pass

    def _start(self, name: str, handler: Handler[Any, Any]) -> None:
        self._make_topics(handler.options)
        member, runner = self._join(name, handler)
        task = asyncio.get_running_loop().create_task(failure_of(runner))
        self._running[name] = _Running(handler, member, runner, task)

    def _join(
        self, name: str, handler: Handler[Any, Any], replay: ReplayOffered | None = None
    ) -> tuple[LocalMember, LocalRunner]:
        """Make the member of a handler's group, or of a replay of that group, and its runner."""
        options = handler.options
        hello = bus_pb2.SubscribeStart(
            group=options.group,
            format=bus_pb2.FORMAT_BATCHES,
            protocol=2,
            member_id=f"member-{name.rpartition('-')[2]}",
            concurrency=options.at_risk,
            prefetch_bytes=options.prefetch_bytes or 0,
            lets_go=options.lets_go,
            definition=options.definition(),
            takes_replays=handler.for_replays is not None,
            replay=None
            if replay is None
            else bus_pb2.ReplayOffer(name=replay.name, id=replay.id, rate=replay.rate),
            own_topics=True,
        )

        def heard(event: SubscriptionEvent) -> None:
            if isinstance(event, Welcomed) and replay is None and member.definition is not None:
                for warning in filter_warnings(handler, member.definition):
                    logger.warning("group %s: %s", options.group, warning)
            pass_on(event, runner)

        def join_replay(offer: ReplayOffered) -> LocalRunner:
            live, replaying = self._running[name], handler.for_replays or handler
            live.replay = _Running(replaying, *self._join(name, replaying, offer), live.task)
            return live.replay.runner

        capacity = options.capacity if replay is None else options.replay_capacity(replay.rate)
        member = LocalMember(self._broker, hello, max_in_flight=capacity, on_event=heard)
        runner = LocalRunner(
            handler,
            member,
            transaction=self._consuming,
            timers=self.clock,
            begun=self._begun.setdefault(options.group, []),
            join_replay=join_replay if handler.for_replays else None,
            live=None if replay is None else self._running[name].runner,
        )
        return member, runner

    def _make_topics(self, options: Options) -> None:
        first = None
        for name in options.topics:
            if "*" not in name and "?" not in name:
                row = self._broker.need_topic(name)
                first = first or row
        name = options.dead_letter or ""
        if name and options.create_dead_letter:
            largest = first.max_record_bytes if first is not None else 0
            self._broker.need_topic(
                name,
                PARTITIONS if first is None else first.partitions,
                max_record_bytes=largest + _DEAD_LETTER_ROOM if largest else 0,
            )

    def _make_matching_topics(self, request: object) -> None:
        """Create the topics that the client is about to publish to, if a handler's pattern matches them."""
        if isinstance(request, topics_pb2.GetTopicRequest) and request.to_publish:
            names = [request.name]
        elif isinstance(request, bus_pb2.TransactRequest):
            names = list(written_topics(request))
        else:
            return
        for name in names:
            if self._broker.topic(name) is None and any(
                sources_of(handler.options.definition()).reads(name) for _, handler in self._included
            ):
                self._broker.need_topic(name)

    def _consuming(self, records: Sequence[Record]) -> AbstractAsyncContextManager[Transaction]:
        return settling(self.transaction(), records)

    # -- publishing -----------------------------------------------------------------------

    def create_topic(
        self,
        name: str,
        partitions: int = PARTITIONS,
        *,
        if_not_exists: bool = False,
        **limits: Milliseconds,
    ) -> None:
        """Create a topic. A topic that is created on first use has three partitions and no limits.

        Args:
            if_not_exists: accept an existing topic with as many partitions.
            limits: ``max_record_bytes``, ``retention_ms``, ``retention_bytes``, ``idempotency_ttl_ms``,
                ``compact_after_ms``, ``tombstone_ttl_ms``.

        Raises:
            HoldfastError: the errors of ``Client.create_topic``.
        """
        for setting in sorted(limits.keys() - topics_pb2.TopicLimits.DESCRIPTOR.fields_by_name.keys()):
            raise InvalidArgumentError(f"a topic has no setting {setting}", metadata={"field": setting})
        existing = self._broker.topic(name) if if_not_exists else None
        if existing is None or existing.partitions != partitions:
            self._broker.create_topic(
                name, partitions, **{key: to_ms(value) for key, value in limits.items()}
            )

    async def publish(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        headers: HeadersInput = None,
        timestamp: Time | None = None,
        idempotency_key: Key | None = None,
    ) -> Ack:
        """Publish one record, as ``Client.publish`` does. Without a client, a missing topic is created.

        Args:
            value: as in ``Client.publish``. Without a client, None is encoded as JSON null.

        Raises:
            HoldfastError: the errors of ``Client.publish``.
        """
        if self._stand_in is not None:
            return await self._stand_in.client.publish(
                topic, value, key, headers=headers, timestamp=timestamp, idempotency_key=idempotency_key
            )
        async with self.transaction() as transaction:
            transaction.publish(
                topic,
                _encode(value),
                key,
                headers=headers,
                timestamp=timestamp,
                idempotency_key=idempotency_key,
            )
        return transaction.result.acks[0]

    @property
    def _connected(self) -> Connection:
        return self._connection if self._stand_in is None else self._stand_in.client._connected

    async def set_route(
        self,
        name: str,
        topics: str | Sequence[str],
        *,
        to: str,
        where: str | None = None,
        new_key: str | None = None,
        start: Place = "latest",
        dead_letter: str | None = None,
        exclude: str | Sequence[str] = (),
    ) -> None:
        """Set a route, as ``Client.set_route`` does. Without a client, its named topics are created."""
        request = set_route_request(
            name, topics, to, where, new_key, start, dead_letter, self.clock.wall_us(), exclude
        )
        if self._stand_in is None:
            for topic in filter(None, (*request.definition.topics, to, dead_letter)):
                self._broker.need_topic(topic)
        await self._node.services[RouteService].set(request, 30.0)

    async def cut(self) -> Cut:
        """Name the present moment in all topics, as ``Client.cut`` does."""
        answer = await self._node.services[CutService].get_cut(bus_pb2.GetCutRequest(), _TIMEOUT_S)
        return from_cut(answer.cut)

    async def route(self, name: str) -> RouteInfo:
        """Return a route's state and counts, as ``Client.route`` does."""
        answer = await self._node.services[RouteService].get(routes_pb2.GetRouteRequest(name=name), 30.0)
        return from_route(answer.route)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction:
        """As ``Client.transaction``: records published and consumed ones settled, all or nothing."""
        if self._stand_in is not None:
            return self._stand_in.client.transaction(timeout=timeout)
        number = next(self._numbers).to_bytes(16, "big")
        seconds = to_seconds(timeout, _TIMEOUT_S)
        return Transaction(
            self._connection, number, TransactionSpans(enabled=True), self.clock.wall_us, seconds
        )

    # -- time ---------------------------------------------------------------------------

    async def settle(self) -> None:
        """Run everything that is due now or within 5 ms of virtual time, and then return.

        Raises:
            HoldfastError: a handler's group cannot be joined.
        """
        await self._until(0.0)

    async def advance(self, seconds: Duration) -> None:
        """Let virtual time pass. Retries, leases, breakers and timeouts fire at their due times.

        Raises:
            InvalidArgumentError: the time is negative.
            HoldfastError: the errors of ``settle``.
        """
        await self._until(to_wait(seconds, "seconds"))
        if (bridge := self._node.engine.bridge).watched():
            # Tables wait for their heartbeats in real time, so they would report the jump as silence.
            bridge.wake_watches()
            for _ in range(_HEARTBEAT_TURNS):
                await asyncio.sleep(0)
            await self._quiet()

    async def _until(self, seconds: float) -> None:
        if not self._open:
            raise ClosedError("the TestBus is not open: use it with async with")
        self._start_handlers()
        clock = self.clock
        end = clock.time() + seconds
        soon = end + MOMENT
        steps, since = 0, clock.time()
        while True:
            if await self._quiet():
                soon = max(soon, clock.time() + MOMENT)
            for running in self._living():
                running.member.stay_alive(soon)
            at = min(self._broker.due(), clock.due())
            if at > soon:
                break
            clock.move(max(at, clock.time() + _LEAST))
            steps += 1
            if clock.time() - since >= 1:
                steps, since = 0, clock.time()
            elif steps > _STEPS:
                raise _endless()
        clock.move(end)
        if await self._node.run_jobs(periodic=True):
            await self._quiet()

    async def _quiet(self) -> bool:
        """Let everything happen that can at this time; False: nothing did."""
        some, still, before = False, 0, self._at_work()
        since = time.monotonic()
        for _ in range(_STEPS):
            self._raise_failures()
            by_jobs = await self._node.run_jobs()
            at_work = self._at_work()
            if self._turn() or by_jobs or at_work != before:
                some, still, since, before = True, 0, time.monotonic(), at_work
            elif not at_work and still >= _TURNS and not self._publishing(since):
                return some
            elif at_work and time.monotonic() - since >= self._patience:
                self._left_alone |= at_work
                logger.warning(
                    "continuing without %d calls that do not end within %g s", len(at_work), self._patience
                )
            still += 1
            await asyncio.sleep(0 if still < _BUSY_TURNS else _REST)
        raise _endless()

    def _publishing(self, since: float) -> bool:
        """Whether records of the program's own client are on their way to the broker, and may get there."""
        patient = time.monotonic() - since < self._patience
        return self._stand_in is not None and self._stand_in.publishing and patient

    def _turn(self) -> bool:
        some = self._hand_over()
        return some or any(each.member.waiting and each.runner.has_room for each in self._living())

    def _hand_over(self) -> bool:
        some = self._broker.turn()
        for running in self._living():
            some |= running.member.turn()
        return some

    def _at_work(self) -> set[Job | SideCall]:
        found: set[Job | SideCall] = set()
        for running in self._living():
            found |= running.runner.at_work(self.clock)
        self._left_alone = {call for call in self._left_alone if not call.told}
        return found - self._left_alone

    def _living(self) -> list[_Running]:
        living = [running for running in self._running.values() if not running.task.done()]
        return living + [running.replay for running in living if running.replay is not None]

    def _raise_failures(self) -> None:
        for name, running in list(self._running.items()):
            if running.task.done():
                del self._running[name]
                if not running.task.cancelled() and (error := running.task.result()) is not None:
                    raise error

    # -- looking -------------------------------------------------------------------------

    def records(self, topic: str) -> list[Record]:
        """Return a topic's records in the order of publishing. A missing topic has none."""
        if self._broker.topic(topic) is None:
            return []
        found: list[Record] = []
        for stored in self._broker.batches(topic):
            columns = decode_batch(stored.batch)
            place = (stored.topic, stored.partition, stored.base_offset, stored.append_time_us)
            found += Batch(*place, columns, range(columns.count)).records()
        return sorted(found, key=lambda record: (record.append_time_us, record.partition, record.offset))

    def dead_letters(self, topic: str) -> list[DeadLetter]:
        """Return a topic's dead letters in the order of their arrival. A missing topic has none."""
        if self._broker.topic(topic) is None:
            return []
        found = sorted(
            self._broker.dead_letters(topic), key=lambda each: (each.dead_us, each.partition, each.offset)
        )
        return [dead_letters.from_message(to_message(topic, each)) for each in found]

    def calls(self, group: str, topic: str | None = None) -> list[Record]:
        """Return the records that the group's handlers received, in order, optionally for one topic.

        A record whose value could not be decoded is included, because it used an attempt.
        """
        return [record for record in self._begun.get(group, ()) if topic in (None, record.topic)]

    def attempts(self, group: str, topic: str | None = None) -> list[int]:
        """Return the attempt number of each record in ``calls``."""
        return [record.attempt for record in self.calls(group, topic)]


class _LocalConnection:
    """As much of a connection as transactions, timers, named replays and erases need."""

    def __init__(self, broker: LocalBroker, node: Callable[[], LocalNode]) -> None:
        self._broker = broker
        self._node = node
        self.effects = broker.times

    def backoff(self) -> Backoff:
        return Backoff()

    async def call(
        self, method: Method[Any, Any], request: Any, timeout: Duration | None, tries: Any = None
    ) -> Any:
        timeout = seconds_of(timeout, "timeout")
        if isinstance(request, bus_pb2.TransactRequest):
            for name in written_topics(request):
                self._broker.need_topic(name)
            return await self._node().services[TransactService].commit(request, timeout or _TIMEOUT_S)
        if isinstance(request, timers_pb2.SetScheduleRequest):
            self._broker.need_topic(request.schedule.topic)
        elif isinstance(request, timers_pb2.ListDelayedRequest):
            self._broker.need_topic(request.topic)
        channel = self._node().channel()
        call = channel.unary_unary(method.path, type(request).SerializeToString, method.response.FromString)
        try:
            return await call(request, timeout=timeout)
        except grpc.aio.AioRpcError as error:
            raise from_rpc(error, "TestBus") from None


def _encode(value: Value) -> bytes:
    return b"null" if value is None else to_value(value)


def _endless() -> HoldfastError:
    return InternalError(
        "the test never ends: if a handler always fails, give it a delay with retry=Retry(...)"
    )
