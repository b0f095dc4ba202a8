"""Keeps a Subscribe call to the leader open, and reconnects after retriable failures."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

import grpc

from holdfast.client.consuming.lease_clock import AWAY_SECONDS, LeaseClock
from holdfast.client.model.events import Disconnected, SubscriptionEvent
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.tasks import cancel
from holdfast.errors import ClosedError, HoldfastError, InternalError, NoLeaderError, UnavailableError
from holdfast.v1 import bus_pb2

logger = logging.getLogger("holdfast.client.group_stream")

#: After this much silence, the member checks for a new leader.
_SILENCE_SECONDS = 1.0

#: An idle member whose process was paused postpones the check of its leader for at most this many rounds.
_UNCHECKED_ROUNDS = 20
#: This pause follows an internal error, because each join resets the normal backoff. Leases outlast it.
_AFTER_A_BUG_SECONDS = 1.0

Stream = grpc.aio.StreamStreamCall[bus_pb2.SubscribeRequest, bus_pb2.SubscribeResponse]


class GroupStream:
    """Connects and reconnects to the leader; subclasses read and write the messages.

    Args:
        give_up_after: seconds without a broker after which the stream fails. None means never.
        timeout: the time limit of one search for the leader, in seconds.
    """

    def __init__(
        self,
        connection: Connection,
        *,
        give_up_after: float | None,
        timeout: float,
        on_event: Callable[[SubscriptionEvent], None] | None,
    ) -> None:
        self._connection = connection
        self._give_up_after = give_up_after
        self._timeout = timeout
        self._on_event = on_event
        self._loop = asyncio.get_running_loop()
        self._lease_clock = LeaseClock(connection.effects.wall_us)
        self._heard = 0.0
        #: The time at which the event loop last ran, and the term of the stream's leader.
        self._turned = 0.0
        self._term = 0
        #: The value of ``KnownHistory.changes`` for the history that the member's offsets belong to.
        self._history_changes = connection.history.changes
        self._history_id = b""
        self._server = ""
        #: The current call, once the broker has sent its first assignment.
        self._stream: Stream | None = None
        self._failure: HoldfastError | None = None
        self._closing = False

    # -- for subclasses -----------------------------------------------------------

    def _start_afresh(self) -> None:
        """Drop all offsets, because the cluster has another history."""
        raise NotImplementedError

    def _open(self, call: Stream, *, first_protocol: bool) -> Stream:
        """Return the call to read and write, which a subclass may wrap in a translator.

        Args:
            first_protocol: the call may lead to a broker of release 0.1.
        """
        return call

    async def _read(self, call: Stream, backoff: Backoff) -> None:
        """Handle the broker's messages until the call ends; call ``_connected`` at the first assignment."""
        raise NotImplementedError

    async def _write(self, call: Stream) -> None:
        """Send the start message, and then the member's requests until the call ends."""
        raise NotImplementedError

    def _disconnected(self) -> None:
        """Drop the state of a call that has failed."""
        raise NotImplementedError

    def _is_idle(self) -> bool:
        """Tell whether the member holds no record or partition that a new leader could give to others."""
        raise NotImplementedError

    def _check_readers(self, now: float) -> None:
        """Leave the group if the application can no longer read from this member."""
        raise NotImplementedError

    def _wake(self) -> None:
        """Wake the tasks that wait for records, for confirmations or for the end of the stream."""
        raise NotImplementedError

    # -- the connection -------------------------------------------------------------

    def _begin(self) -> asyncio.Task[None]:
        runner = self._loop.create_task(self._run())
        runner.add_done_callback(self._stopped)
        return runner

    def _connected(self, call: Stream, backoff: Backoff) -> None:
        if self._stream is not call:
            self._stream = call
            backoff.reset()

    async def _run(self) -> None:
        backoff = self._connection.backoff()
        give_up: float | None = None
        has_joined = False
        patience = self._timeout if self._give_up_after is None else min(self._timeout, self._give_up_after)
        while True:
            began = self._loop.time()
            try:
                await self._check_cluster(patience)
                endpoint = await self._connection.leader_to_subscribe(patience)
                await self._serve(endpoint, backoff)
                return  # The member has left its group.
            except HoldfastError as failed:
                error = failed.copy()  # The copy has no traceback that would keep the call alive.
            if self._stream is not None:
                began, give_up, has_joined = self._loop.time(), None, True
                self._lease_clock.pulse(is_last=True)
            self._stream = None
            self._disconnected()
            try:
                if not error.retriable and await self._recover(error):
                    continue
            except HoldfastError as failed:
                error = failed.copy()
            if give_up is None and self._give_up_after is not None:
                give_up = began + self._give_up_after
            is_bug = has_joined and isinstance(error, InternalError)
            if not (error.retriable or is_bug) or (give_up is not None and self._loop.time() >= give_up):
                self._fail(error)
                return
            self._tell(Disconnected(error))
            if is_bug:
                logger.warning("a member's stream to %s has failed; it joins again: %s", self._server, error)
            await asyncio.sleep(_AFTER_A_BUG_SECONDS if is_bug else backoff.after(error))

    async def _check_cluster(self, timeout: float) -> None:
        """Check that the cluster can serve this stream, before each attempt to connect."""

    async def _recover(self, error: HoldfastError) -> bool:
        """Try to remove the cause of an error that is not retriable, and tell whether to connect again."""
        return False

    async def _serve(self, endpoint: Endpoint, backoff: Backoff) -> None:
        """Consume records over one call until it fails, or ``_read`` returns.

        Raises:
            HoldfastError: the call failed.
        """
        history = self._connection.history
        if self._history_changes != history.changes:
            self._history_changes = history.changes
            self._start_afresh()
        self._history_id = history.id
        self._term = self._connection.term
        self._server = endpoint.address
        stream = endpoint.subscribe()
        call = self._open(stream, first_protocol=endpoint.first_protocol)
        self._heard = self._turned = self._loop.time()
        reading = self._loop.create_task(self._read(call, backoff))
        tasks = [
            reading,
            self._loop.create_task(self._write(call)),
            self._loop.create_task(self._watch()),
        ]
        self._connection.subscribed_at = endpoint
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            # Only a read reports why the call failed, so give the reading task a moment.
            if not reading.done():
                await asyncio.wait([reading], timeout=0.2)
            if reading.done() and not reading.cancelled():
                reading.result()
                return
            for task in tasks:
                if task in done and not task.cancelled():
                    task.result()
            raise UnavailableError(f"subscription at {endpoint.address} was cancelled")
        except grpc.aio.AioRpcError as failure:
            raise await endpoint.explain(failure, stream) from None
        except grpc.aio.UsageError:
            raise ClosedError("the client has been closed") from None
        except asyncio.InvalidStateError:
            raise UnavailableError(f"broker {endpoint.address} ended the subscription") from None
        finally:
            self._connection.subscribed_at = None  # Later joins must search again: the leader may be gone.
            await cancel(tasks)
            call.cancel()

    async def _watch(self) -> None:
        unchecked = 0
        while True:
            await asyncio.sleep(_SILENCE_SECONDS)
            now = self._loop.time()
            if self._stream is not None:
                self._lease_clock.pulse()
            self._check_readers(now)
            if self._stood_still(now) and self._is_idle() and unchecked < _UNCHECKED_ROUNDS:
                # The leader is checked at the next message anyway. On an overloaded machine, idle members
                # must not all call their leader again and again.
                unchecked += 1
                await self._check_leader(besides=self._server)
                continue
            if self._stood_still(now):
                await self._check_leader()
            elif now - self._heard >= _SILENCE_SECONDS / 2:
                await self._check_leader(besides=self._server)
            self._turned, unchecked = self._loop.time(), 0

    def _stood_still(self, now: float) -> bool:
        """Tell whether the program was suspended, or its event loop blocked.

        Buffered messages may then come from a replaced leader, and assign partitions that other members now
        own. The caller must check the leader before it accepts them.
        """
        return now - self._turned > AWAY_SECONDS

    async def _check_leader(self, *, besides: str = "") -> None:
        """Check that no newer leader has been elected.

        Args:
            besides: the address of a broker that is not asked; see ``Connection.newer_leader``.

        Raises:
            NoLeaderError: a newer leader was elected.
        """
        if await self._connection.newer_leader(self._term, besides=besides):
            raise NoLeaderError("the leader has been replaced")

    def _fail(self, error: HoldfastError) -> None:
        self._failure = error
        self._wake()

    def _stopped(self, runner: asyncio.Task[None]) -> None:
        """Fail the stream if its runner crashed, so that the application does not wait forever."""
        if not runner.cancelled() and (failure := runner.exception()) is not None:
            logger.error("a subscription stopped unexpectedly", exc_info=failure)
            self._fail(InternalError(f"the subscription stopped unexpectedly: {failure!r}"))

    def _tell(self, event: SubscriptionEvent) -> None:
        if self._on_event is not None:
            self._on_event(event)
