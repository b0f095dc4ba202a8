"""The brokers of a cluster, the search for the leader, and calls that survive a broker's failure."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import grpc
from google.protobuf.message import Message

from holdfast.client.backoff import Backoff
from holdfast.client.circuit_breaker import CircuitBreaker
from holdfast.client.effects import REAL, Effects
from holdfast.client.election_watch import ElectionWatch
from holdfast.client.endpoint import GET_STATUS, Endpoint, Method
from holdfast.client.failures import is_uncertain, said_by_broker
from holdfast.client.forking import FORKS
from holdfast.client.green_threads import check_threads
from holdfast.client.options import ClientOptions
from holdfast.client.retry_budget import RetryBudget
from holdfast.client.shared_leader import SharedLeader
from holdfast.client.shared_look import SharedLook
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    HoldfastError,
    InvalidArgumentError,
    NoLeaderError,
    OverloadedError,
    PermissionDeniedError,
    StaleGroupError,
    StorageFullError,
    TlsError,
    UnauthenticatedError,
    UnavailableError,
)
from holdfast.v1 import cluster_pb2

#: Longest a single try of a call may take, so that one hung broker does not eat the deadline.
_TRY_SECONDS = 4.0
#: No other try begins with less time left: it would hide what was wrong behind the end of the time.
_LEAST_TRY_SECONDS = 0.1
_PROBE_SECONDS = 0.5
#: A status call waits for an election for up to so long.
_WATCH_SECONDS = 60.0
#: Between two looks at the files of certificates and tokens.
_FILES_SECONDS = 5.0
#: What still runs on the connection to a broker that has left the cluster may end for so long.
_FAREWELL_SECONDS = 5.0
#: Between two questions who leads: a quarter of the time already waited, within these bounds, so that a short
#: outage ends for the client when it ends, and a long one is not a storm of questions.
_ASK_SECONDS = (0.02, 0.25)
_ASK_SHARE = 0.25
#: How long to insist on the leader itself before any broker that forwards will do.
_INSIST_SECONDS = 1.0

_Request = TypeVar("_Request", bound=Message)
_Response = TypeVar("_Response", bound=Message)


@dataclass(slots=True)
class Tries:
    """What happened on the way to an answer.

    Attributes:
        uncertain: an earlier try may have taken effect although it failed.
    """

    uncertain: bool = False


def parse_endpoints(endpoints: str | Sequence[str]) -> list[str]:
    """``"a:1,b:2"`` or ``["a:1", "b:2"]``.

    Raises:
        InvalidArgumentError: none, or one that is not host:port.
    """
    parts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    found = list(dict.fromkeys(part.strip() for part in parts if part.strip()))
    if not found:
        raise InvalidArgumentError("connect() needs at least one host:port", metadata={"field": "endpoints"})
    for address in found:
        host, _, port = address.rpartition(":")
        if not host or not port.isdigit() or not 0 < int(port) < 65536:
            raise InvalidArgumentError(f"{address!r} is not host:port", metadata={"field": "endpoints"})
    return found


class Connection:
    """Channels to the brokers of one cluster, and who leads them.

    Any broker takes any call and forwards it; the leader itself is only faster.
    """

    def __init__(
        self, endpoints: str | Sequence[str], options: ClientOptions, effects: Effects = REAL
    ) -> None:
        self.effects = effects
        self._seeds = parse_endpoints(endpoints)
        self._options = options
        self._credentials = effects.credentials(options)
        self._endpoints: dict[str, Endpoint] = {}
        self._breakers: dict[Endpoint, CircuitBreaker] = {}
        self.budget = RetryBudget(options.retry_budget, _loop_time)
        #: When the search for a leader began that has not found one yet.
        self._leaderless_since: float | None = None
        self._looks = SharedLook(self._look_for_newer)
        self._elections = ElectionWatch(self._await_election)
        #: ``leader`` for subscriptions.
        self.shared_leader = SharedLeader(self.leader, lambda: self._term)
        self._preferred: Endpoint | None = None
        self._following: list[asyncio.Task[None]] = []
        self._term = 0
        self._closed = False

    @property
    def circuit_openings(self) -> int:
        """How often a present broker was left alone."""
        return sum(breaker.openings for breaker in self._breakers.values())

    @property
    def left_alone(self) -> tuple[str, ...]:
        """Addresses of the brokers that are asked nothing for a while, because they fail."""
        now = _loop_time()
        return tuple(endpoint.address for endpoint, one in self._breakers.items() if one.until > now)

    @property
    def address(self) -> str:
        """Of the broker that was asked last; empty: none was. Asking for it is no try, as ``any`` is."""
        return "" if self._preferred is None else self._preferred.address

    @property
    def closed(self) -> bool:
        return self._closed

    @property
    def term(self) -> int:
        """The highest term a broker has named."""
        return self._term

    @property
    def endpoints(self) -> list[Endpoint]:
        return list(self._endpoints.values())

    def backoff(self) -> Backoff:
        """Delays for one sequence of tries, which takes part in the client's budget."""
        return Backoff(jitter=self.effects.jitter, budget=self.budget.take, answered=self.budget.answered)

    async def start(self) -> None:
        """Find a first broker.

        Raises:
            UnavailableError: none answered within ``connect_timeout``.
            FailedPreconditionError: gRPC does not work in this process; the message says why.
        """
        check_threads()
        self.loop = asyncio.get_running_loop()
        FORKS.add(self)
        # Clients with the same list spread over its brokers.
        seeds = list(self._seeds)
        self.effects.shuffle(seeds)
        for address in seeds:
            self._endpoint(address)
        try:
            timeout = self._options.connect_timeout
            await self._first(self.endpoints, lambda _: True, timeout, self.loop.time(), starts=True)
        except (TlsError, UnauthenticatedError, PermissionDeniedError):
            await self.close()
            raise
        except DeadlineExceededError as error:
            await self.close()
            where = ", ".join(self._seeds)
            raise UnavailableError(
                f"no broker answers at {where}: {error.metadata.get('last', 'no answer')}"
            ) from None
        if self._options.discover and self.effects.look_seconds:
            self._following.append(self.loop.create_task(self._follow_members()))
        if self._credentials.follows_files:
            self._following.append(self.loop.create_task(self._follow_files()))

    async def disconnect(self) -> None:
        """Cut off all calls, which are made again, and keep nothing of gRPC's until then."""
        await asyncio.gather(*[endpoint.disconnect() for endpoint in self.endpoints])

    async def close(self) -> None:
        self._closed = True
        FORKS.discard(self)
        await _cancel([*self._following, *self._elections.calls, *self.shared_leader.searches])
        await self._looks.close()
        endpoints, self._endpoints = self._endpoints, {}
        await asyncio.gather(*[endpoint.close() for endpoint in endpoints.values()])

    # -- calls -----------------------------------------------------------------

    async def call(
        self,
        method: Method[_Request, _Response],
        request: _Request,
        timeout: float | None = None,
        tries: Tries | None = None,
        *,
        try_seconds: float = _TRY_SECONDS,
    ) -> _Response:
        """A unary call, tried again on other brokers until it is answered or ``timeout`` seconds are over.

        Only for calls that may be repeated; ``tries`` tells whether one was, and one takes at most
        ``try_seconds``.

        Raises:
            HoldfastError: the broker's answer, or the last failure.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + (self._options.timeout if timeout is None else timeout)
        backoff = self.backoff()
        no_leader: NoLeaderError | None = None
        while True:
            try:
                return await self.attempt(
                    method, request, deadline - loop.time(), tries, try_seconds=try_seconds
                )
            except HoldfastError as error:
                if isinstance(error, NoLeaderError):
                    no_leader = error
                if not error.retriable:
                    raise
                delay = backoff.delay(error)
                if loop.time() + delay + _LEAST_TRY_SECONDS >= deadline:
                    if no_leader is not None and error.reason == UnavailableError.reason:
                        # That one broker is away matters less than that the others have no leader.
                        raise no_leader from None
                    raise
            await asyncio.sleep(delay)

    async def attempt(
        self,
        method: Method[_Request, _Response],
        request: _Request,
        timeout: float,
        tries: Tries | None = None,
        *,
        try_seconds: float = _TRY_SECONDS,
    ) -> _Response:
        """One try of a unary call, of at most ``timeout`` seconds; the next one may go to another broker.

        Raises:
            HoldfastError: the broker's answer, or what became of the connection.
        """
        endpoint = self.any()
        try:
            response = await endpoint.unary(method, request, max(min(timeout, try_seconds), 0.001))
            self.budget.answered()
            self.answered(endpoint)
            return response
        except grpc.aio.AioRpcError as failure:
            error = await endpoint.explain(failure)
            if tries is not None and (is_uncertain(error) or not said_by_broker(failure)):
                tries.uncertain = True
        except grpc.aio.UsageError as failure:
            raise ClosedError("the client has been closed") from failure
        except asyncio.CancelledError as cancelled:
            if tries is not None:
                tries.uncertain = True
            error = self.cut_short(cancelled)
        self.failed(endpoint, error)
        raise error

    def cut_short(self, cancelled: asyncio.CancelledError) -> UnavailableError:
        """What it means that a call was cancelled; it may be made again when this returns.

        Raises:
            CancelledError: somebody cancelled the task.
            ClosedError: nobody did, but the client has been closed: the task would take itself for cancelled.
        """
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise cancelled
        if self._closed:
            raise ClosedError("the client has been closed") from None
        return UnavailableError("the connection was given up for a moment, for the process forks")

    def any(self) -> Endpoint:
        """A broker believed to answer: the one that last did, else any.

        Raises:
            ClosedError: the client has been closed.
        """
        if self._closed or not self._endpoints:
            raise ClosedError("the client is not connected")
        if self._preferred is None:
            self._preferred = next(iter(self._endpoints.values()))
        if self._breakers[self._preferred].admits():
            return self._preferred
        for endpoint in self.endpoints:
            if endpoint is not self._preferred and self._breakers[endpoint].admits():
                self._preferred = endpoint
                return endpoint
        # All fail: whoever waits would not learn that one is back.
        return min(self.endpoints, key=lambda endpoint: self._breakers[endpoint].until)

    def answered(self, endpoint: Endpoint) -> None:
        """A call to this broker went well."""
        breaker = self._breakers.get(endpoint)
        if breaker is not None:  # else it has left the cluster meanwhile
            breaker.answered()

    def failed(self, endpoint: Endpoint, error: HoldfastError) -> None:
        """A call to this broker failed: turn to the leader it named, or to the next one."""
        breaker = self._breakers.get(endpoint)
        if breaker is not None:
            if _blames_broker(error) and not isinstance(error, NoLeaderError | StaleGroupError):
                breaker.failed()
            else:
                breaker.answered()
        hint = error.metadata.get("leader_address") or error.metadata.get("leader", "")
        if isinstance(error, NoLeaderError) and hint in self._endpoints:
            self._preferred = self._endpoints[hint]
        elif self._preferred is endpoint and _blames_broker(error):
            self._preferred = self.after(endpoint)

    def after(self, endpoint: Endpoint) -> Endpoint:
        """The next broker of the list, in turn."""
        endpoints = self.endpoints
        if not endpoints:
            raise ClosedError("the client has been closed")
        at = endpoints.index(endpoint) if endpoint in endpoints else -1
        return endpoints[(at + 1) % len(endpoints)]

    # -- the leader ----------------------------------------------------------------

    async def leader(self, timeout: float) -> Endpoint:
        """The leader; after a while without one, a broker that may know of one and forwards.

        Raises:
            NoLeaderError: nobody answers, or nobody knows of one.
        """
        endpoints = self.endpoints
        if not endpoints:
            raise ClosedError("the client is not connected")
        insist = min(_INSIST_SECONDS, timeout)
        if self._leaderless_since is None:
            self._leaderless_since = asyncio.get_running_loop().time()
        since = self._leaderless_since
        try:
            leader = await self._first(
                endpoints, lambda status: self._leads(status) or self._unreachable(status), insist, since
            )
        except DeadlineExceededError:
            # The leader may not be reachable from here, behind a proxy for instance.
            try:
                leader = await self._first(
                    self.endpoints,
                    lambda status: bool(status.leader_id) and status.term >= self._term,
                    timeout,
                    since,
                )
            except DeadlineExceededError as error:
                raise NoLeaderError(error.message) from None
        self._leaderless_since = None
        return await self._or_follower(leader, insist, since)

    async def _or_follower(self, leader: Endpoint, timeout: float, since: float) -> Endpoint:
        """The leader, unless what is sent to it fails over and over: then a follower, which passes it on."""
        breaker = self._breakers.get(leader)
        if breaker is None or breaker.admits():  # None: it has left the cluster meanwhile
            return leader
        others = [other for other in self.endpoints if other is not leader and self._breakers[other].admits()]
        if not others:
            return leader
        try:
            return await self._first(
                others, lambda status: bool(status.leader_id) and status.term >= self._term, timeout, since
            )
        except DeadlineExceededError:
            return leader

    async def newer_leader(self, than: int, *, besides: str = "") -> bool:
        """Whether a broker has been elected in a term after this one.

        One look at each broker serves all who ask at about the same time.

        Args:
            besides: the address of a broker that is not asked. A stream asks when its broker is silent: most
                often that has too much to do, and status calls of all its clients would add to it. When it is
                elected anew, it ends the streams of earlier terms itself. The others answer when there is
                news, which a later call finds.
        """
        if not besides:
            return await self._looks.shared(than)
        return await self._elections.elected((one for one in self.endpoints if one.address != besides), than)

    async def _leads_after(self, endpoint: Endpoint, than: int, wait: float = 0.0) -> bool:
        """Ask a broker whether it leads in a later term; it may wait so many seconds for an election."""
        request = cluster_pb2.GetStatusRequest(after_term=than, wait_ms=round(wait * 1000))
        try:
            status = await endpoint.unary(GET_STATUS, request, wait + _PROBE_SECONDS)
        except (grpc.aio.AioRpcError, grpc.aio.UsageError):
            return False
        self._learn(status)
        return status.role == cluster_pb2.ROLE_LEADER and status.term > than

    async def _await_election(self, endpoint: Endpoint, than: int) -> bool:
        return await self._leads_after(endpoint, than, _WATCH_SECONDS * (0.5 + self.effects.jitter() / 2))

    async def _look_for_newer(self, than: int) -> bool:
        looks = [asyncio.ensure_future(self._leads_after(endpoint, than)) for endpoint in self.endpoints]
        try:
            for look in asyncio.as_completed(looks):
                if await look:
                    return True
            return False
        finally:
            await _cancel(looks)

    def _leads(self, status: cluster_pb2.ClusterStatus) -> bool:
        return status.role == cluster_pb2.ROLE_LEADER and status.term >= self._term

    def _unreachable(self, status: cluster_pb2.ClusterStatus) -> bool:
        """Whether this broker follows a leader that is not to be looked for: then it has to forward."""
        if self._options.discover or not status.leader_id or status.term < self._term:
            return False
        return status.leader_address not in self._endpoints

    async def _first(
        self,
        endpoints: Sequence[Endpoint],
        wanted: Callable[[cluster_pb2.ClusterStatus], bool],
        timeout: float,
        since: float,
        *,
        starts: bool = False,
    ) -> Endpoint:
        """The first broker whose status is as wanted; all are asked over and over, at the same time.

        Args:
            since: when the wait began, of which this may be a part.
            starts: the client does not run yet: it need not wait for certificates to be renewed.

        Raises:
            DeadlineExceededError: there was none.
            UnauthenticatedError, PermissionDeniedError: every broker refuses the client.
            TlsError: client and brokers do not trust each other.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        found: asyncio.Future[Endpoint] = loop.create_future()
        last = ["no answer"]
        polls: list[asyncio.Task[None]] = []
        refusals: dict[str, HoldfastError] = {}

        async def poll(endpoint: Endpoint) -> None:
            patience = _PROBE_SECONDS
            request = cluster_pb2.GetStatusRequest()
            while not found.done():
                try:
                    seconds = max(0.01, min(patience, timeout)) + request.wait_ms / 1000
                    status = await endpoint.unary(GET_STATUS, request, seconds)
                except grpc.aio.AioRpcError as failure:
                    request.wait_ms = 0
                    if failure.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                        # With too much to do it gets to each call, given up or not: further ones do not help.
                        patience *= 2
                    error = await endpoint.explain(failure)
                    last[0] = error.message
                    refusal = _refusal(error, starts=starts)
                    if refusal is None:
                        refusals.pop(endpoint.address, None)
                    else:
                        refusals[endpoint.address] = refusal
                    if refusal is not None and len(refusals) == len(polls) and not found.done():
                        found.set_exception(refusal)
                except grpc.aio.UsageError:
                    return  # closed meanwhile
                else:
                    for learned in self._learn(status):
                        begin(learned)
                    # A broker that has named a leader has nothing new to say before the next election.
                    request.after_term = status.term
                    request.wait_ms = round(_INSIST_SECONDS * 1000) if status.leader_id else 0
                    if wanted(status) and not found.done():
                        leads = endpoint.leads = status.role == cluster_pb2.ROLE_LEADER
                        # Who forwards may do so to any member. Brokers of release 0.1 know of no levels.
                        level = status.highest_level if leads else status.level
                        endpoint.first_protocol = level <= (0 if leads else 1)
                        found.set_result(endpoint)
                pause = min(max(_ASK_SECONDS[0], _ASK_SHARE * (loop.time() - since)), _ASK_SECONDS[1])
                await asyncio.sleep(pause * (0.5 + self.effects.jitter() / 2))

        def begin(endpoint: Endpoint) -> None:
            task = loop.create_task(poll(endpoint))
            task.add_done_callback(ended)
            polls.append(task)

        def ended(task: asyncio.Task[None]) -> None:
            # A fault of ours must not look like a cluster without a leader.
            failure = None if task.cancelled() else task.exception()
            if failure is not None and not found.done():
                found.set_exception(failure)

        for endpoint in endpoints:
            begin(endpoint)
        try:
            async with asyncio.timeout_at(deadline):
                return await found
        except TimeoutError:
            # That somebody refuses tells more than that others are away.
            why = next((refusal.message for refusal in refusals.values()), last[0])
            raise DeadlineExceededError(
                f"no leader found within {timeout:g} s: {why}", metadata={"last": why}
            ) from None
        finally:
            await _cancel(polls)

    def _learn(self, status: cluster_pb2.ClusterStatus) -> list[Endpoint]:
        """Addresses of brokers not known yet."""
        self._term = max(self._term, status.term)
        if not self._options.discover or self._closed:
            return []
        addresses = [member.client_address for member in status.members] + [status.leader_address]
        return [
            self._endpoint(address) for address in addresses if address and address not in self._endpoints
        ]

    async def _follow_members(self) -> None:
        """Know the members of now: those that the client began with may leave, or die, one by one."""
        informed = True
        while True:
            await asyncio.sleep(self.effects.look_seconds * (0.75 + self.effects.jitter() / 2))
            endpoint = self.any()
            if endpoint.leads and informed:
                endpoint = self.after(endpoint)  # a follower knows them as well, and has more time
            informed = False
            try:
                status = await endpoint.unary(GET_STATUS, cluster_pb2.GetStatusRequest(), _PROBE_SECONDS)
            except grpc.aio.AioRpcError as failure:
                self.failed(endpoint, await endpoint.explain(failure))
                continue
            self._learn(status)
            if status.leader_id and status.term >= self._term:
                informed = True
                await self._forget_others(status)

    async def _follow_files(self) -> None:
        """Use certificates and tokens that are renewed on disk, from the next call on."""
        while True:
            await asyncio.sleep(_FILES_SECONDS)
            self._credentials.renew()

    async def _forget_others(self, status: cluster_pb2.ClusterStatus) -> None:
        """Let go of brokers that have left the cluster."""
        present = {member.client_address for member in status.members} | {status.leader_address, *self._seeds}
        for address in self._endpoints.keys() - present:
            endpoint = self._endpoints.pop(address)
            self._breakers.pop(endpoint, None)
            if self._preferred is endpoint:
                self._preferred = None
            await endpoint.close(_FAREWELL_SECONDS)

    def _endpoint(self, address: str) -> Endpoint:
        endpoint = self._endpoints.get(address)
        if endpoint is None:
            endpoint = Endpoint(address, self.effects.channel, self._credentials)
            self._endpoints[address] = endpoint
            self._breakers[endpoint] = CircuitBreaker(
                self._options.breaker_failures, _loop_time, self.effects.jitter
            )
        return endpoint


def _loop_time() -> float:
    return asyncio.get_running_loop().time()


def _refusal(error: HoldfastError, *, starts: bool) -> HoldfastError | None:
    """The error to raise, if it makes no sense to ask this broker again."""
    if isinstance(error, UnauthenticatedError | PermissionDeniedError):
        return error
    if starts and error.metadata.get("fault") == "tls":
        return TlsError(error.message, metadata=error.metadata)
    return None


def _blames_broker(error: HoldfastError) -> bool:
    """Whether another broker may do better."""
    return error.retriable and not isinstance(error, OverloadedError | StorageFullError)


async def _cancel(tasks: Sequence[asyncio.Task[Any]]) -> None:
    for task in tasks:
        task.cancel()
    await settle(tasks)


async def settle(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Wait for cancelled tasks, whatever became of them."""
    await asyncio.gather(*tasks, return_exceptions=True)
    for task in tasks:
        try:
            task.result()
        except BaseException as error:  # noqa: BLE001  (it was told by another way, or is of no interest)
            # It would keep the frames it passed, and gRPC's calls with them, until the garbage collector
            # runs: gRPC would live on after its last client, and a fork of this process would inherit it.
            error.__traceback__ = None
