"""Runs one call of ``Receive``, which waits for a group's live records and perhaps for its named replay."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.names import ReplayId
from holdfast.errors import (
    HoldfastError,
    OverloadedError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnknownGroupError,
    UnknownReplayError,
)
from holdfast.rpc.access.consuming import MemberAccess
from holdfast.rpc.services.consume.carried_acks import CarriedAcks
from holdfast.rpc.services.consume.received_group import ReceivedGroup
from holdfast.rpc.services.consume.receivers import PULSE_S
from holdfast.rpc.services.consume.waiting_line import wait_in
from holdfast.v1 import bus_pb2

#: A call may scan for this many seconds even after its wait is over, so that a call without a wait still
#: finds a record behind many filtered records.
_MIN_SCAN_S = 1.0
#: A call scans a replay for this many seconds, and then looks for live records again.
_REPLAY_SCAN_S = 0.1


class ReceiveCall:
    """Finds the response to one call. A response never mixes live and replayed records.

    Args:
        live: the request's group.
        find: returns a replay's hidden group, and begins to serve it if necessary.
    """

    def __init__(
        self,
        request: bus_pb2.ReceiveRequest,
        access: MemberAccess,
        settings: DeliverySettings,
        live: ReceivedGroup,
        find: Callable[[str], ReceivedGroup],
    ) -> None:
        self._request = request
        self._wanted = request.max_records or 1
        self._access = access
        self._settings = settings
        self._live = live
        self._find = find
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        #: The call has followed this offer last, and ``_replay`` is the hidden group that serves it.
        self._offer: bus_pb2.ReplayOffer | None = None
        self._replay: ReceivedGroup | None = None
        self._using_replay = ExitStack()
        self._notice: bus_pb2.Notice | None = None

    async def run(
        self, until: float, replays: Iterable[ReceivedGroup], acks: CarriedAcks | None
    ) -> bus_pb2.ReceiveResponse:
        """Return records as soon as there are some, or an empty response at the time ``until``.

        Args:
            replays: the group's replays, which may hold the response to an earlier attempt.
            acks: the call's acks, if they are applied and may not be durable yet.

        Raises:
            OverloadedError: ``max_receivers_per_group`` other calls hold records of the group.
            HoldfastError: the group cannot be joined, serves no such calls, or has only unreadable records.
        """
        with self._live.receivers.in_use(), self._using_replay:
            # Ask these first, because a replay that was paused since the earlier attempt is not on offer.
            for earlier in replays:
                with self._despite_replay_errors():
                    if (found := await earlier.again(self._request.request_id)) is not None:
                        return self._finish(earlier.notices.add_to(found))
            if acks is not None:
                if (found := await self._take_beside(acks)) is not None:
                    return self._finish(found)
                await acks.response()  # More records may be free once the acks are durable.
            return self._finish(await self._poll(until))

    @property
    def _sources(self) -> list[ReceivedGroup]:
        """Return the groups that the call takes records from, in the order in which it asks them."""
        if self._replay is None:
            return [self._live]
        return [self._replay, self._live] if self._live.share.is_due else [self._live, self._replay]

    def _look(self) -> bool:
        """Prepare the receivers of all sources, and tell whether the live group has no room for the call."""
        is_full = self._live.look(self._request)
        if self._request.takes_replays:
            self._follow_offer()
        return is_full

    async def _take_beside(self, acks: CarriedAcks) -> bus_pb2.ReceiveResponse | None:
        """Look for records once, without waiting, so that their lease shares a log entry with the acks."""
        self._look()
        if self._awaits_restored_lease:
            return None
        if (found := await self._again()) is None:
            # The acks may free records of their own source, and no later source may overtake those.
            first = self._sources[0]
            sources = [first] if first.name == acks.group else self._sources
            found, _ = await self._take(sources, self._began, acks)
        return found

    async def _poll(self, until: float) -> bus_pb2.ReceiveResponse:
        while True:
            is_full = self._look()
            if self._replay is not None and self._awaits_restored_lease:
                # Stay out of the live group's line, because this call would waste its turn there.
                await wait_in([self._replay.line], self._began + PULSE_S, goes_first=True)
                continue
            found, is_stale = await self._again(), False
            if found is None:
                found, is_stale = await self._take(self._sources, until)
            if found is not None:
                return found
            now = self._now()
            if now >= until and is_full:
                most = self._settings.max_receivers_per_group
                raise OverloadedError(
                    f"{most} calls have records of group {self._request.group!r}: settle some first, "
                    "or raise the brokers' setting delivery.max_receivers_per_group"
                )
            if now >= until and self._may_give_up(now - until):
                return self._empty_response()
            if now >= until:
                await self._wait(now + PULSE_S, goes_first=True)
            elif not is_stale:
                await self._wait(until)

    async def _wait(self, until: float, *, goes_first: bool = False) -> None:
        """Wait until a source may have records, but not beyond the time ``until``."""
        sources = self._sources
        until = min([until, *(at for source in sources for at in source.receivers.lingers)])
        lines = [source.line for source in sources]
        await wait_in(lines, until, self._request.request_id, goes_first=goes_first)

    async def _again(self) -> bus_pb2.ReceiveResponse | None:
        for source in self._sources:
            with self._despite_replay_errors(source):
                if (found := await source.again(self._request.request_id)) is not None:
                    return source.notices.add_to(found)
        return None

    async def _take(
        self, sources: Iterable[ReceivedGroup], until: float, acks: CarriedAcks | None = None
    ) -> tuple[bus_pb2.ReceiveResponse | None, bool]:
        """Lease records. Without any, also tell whether the call should look again instead of waiting."""
        wakes, is_cut_short = {}, False
        for source in sources:
            now, is_live = self._now(), source is self._live
            scan_until = max(until, now + _MIN_SCAN_S) if is_live else now + _REPLAY_SCAN_S
            with self._despite_replay_errors(source):
                if (found := await source.take(self._request, self._access, scan_until, acks)) is not None:
                    self._count_share(len(found.records), is_live=is_live)
                    return source.notices.add_to(found), False
            is_cut_short |= self._now() >= scan_until
            wakes[source] = source.line.wakes
        # The first source may have got records while the call was scanning the second.
        return None, is_cut_short or any(source.line.wakes != seen for source, seen in wakes.items())

    def _count_share(self, records: int, *, is_live: bool) -> None:
        """Count towards the replay's tenth of what the callers get while they have room for more.

        The group's limiters share out only among calls that wait. Callers that are busy meanwhile would find
        a few live records in each call, and would never ask the replay.
        """
        if self._replay is not None and not (is_live and records == self._wanted):
            self._live.share.count(records, self._wanted, is_replay=not is_live)

    def _may_give_up(self, overdue: float) -> bool:
        """Tell whether an empty response is true, or the call has waited long enough to find that out."""
        may_fetch = overdue < self._settings.repair_wait
        is_sure = all(
            each.receivers.is_ready and not (may_fetch and each.is_fetching) for each in self._sources
        )
        return is_sure or overdue >= self._settings.call_timeout

    def _empty_response(self) -> bus_pb2.ReceiveResponse:
        response = bus_pb2.ReceiveResponse()
        for source in self._sources:
            with self._despite_replay_errors(source):
                source.check_readable()
                if not response.HasField("notice"):
                    source.notices.add_to(response)
        return response

    def _finish(self, response: bus_pb2.ReceiveResponse) -> bus_pb2.ReceiveResponse:
        if self._notice is not None and not response.HasField("notice"):
            response.notice.CopyFrom(self._notice)
        return response

    # -- the named replay ---------------------------------------------------------

    def _follow_offer(self) -> None:
        """Use the receivers of the replay that the group offers now, until that replay is done."""
        if (offer := self._live.offers.current()) is not self._offer:
            self._leave_replay()
            self._offer = offer
            if offer is not None:
                self._replay = self._find(ReplayId(self._request.group, offer.name, offer.id).hidden_group)
                self._using_replay.enter_context(self._replay.receivers.in_use())
        if (replay := self._replay) is not None:
            with self._despite_replay_errors():
                replay.look(bus_pb2.ReceiveRequest())
                if replay.offers.is_done:
                    self._live.offers.closed = offer
                    self._leave_replay()

    def _leave_replay(self) -> None:
        self._replay = None
        self._using_replay.close()

    @property
    def _awaits_restored_lease(self) -> bool:
        """Tell whether the call may be a retry, whose replayed records a new leader has yet to find."""
        is_early = self._now() < self._began + PULSE_S
        return (
            is_early
            and self._replay is not None
            and self._replay.offers.may_restore(self._request.request_id)
        )

    @contextmanager
    def _despite_replay_errors(self, source: ReceivedGroup | None = None) -> Iterator[None]:
        """Go on with live records alone if a replay fails. Errors of the live group pass."""
        try:
            yield
        except HoldfastError as error:
            if (
                source is self._live
                or error.retriable
                or isinstance(error, PermissionDeniedError | UnauthenticatedError)
            ):
                raise
            self._leave_replay()
            if not isinstance(error, UnknownReplayError | UnknownGroupError):
                text = f"this call gets no records of the group's named replay: {error}"
                self._notice = bus_pb2.Notice(reason=error.reason, text=text)
