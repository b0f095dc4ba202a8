"""Provides the client's calls for delayed records and schedules."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, tzinfo

from holdfast.client.calls.base import Calls
from holdfast.client.model.encoding import Value
from holdfast.client.model.inputs import U32, HeadersInput, Key, check_count, to_key
from holdfast.client.model.timers import (
    MISSED,
    Delayed,
    Missed,
    ScheduleInfo,
    delayed_of,
    schedule_of,
    to_record,
    to_text,
)
from holdfast.client.model.times import Duration, duration_us, to_seconds
from holdfast.client.publishing.transaction import Transaction
from holdfast.client.transport.connection import Tries
from holdfast.errors import InvalidArgumentError, UnknownScheduleError
from holdfast.v1 import timers_pb2
from holdfast.v1.methods import Delays, Schedules

_MAX_RUN_S = 30.0


class TimerCalls(Calls):
    """Publishes records at a later time, once or on a schedule.

    Below feature level 4 every call raises ``FailedPreconditionError``.
    """

    #: ``Client`` provides this method.
    transaction: Callable[..., Transaction]

    async def publish_later(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        delay: Duration | None = None,
        at: datetime | str | None = None,
        name: str | None = None,
        headers: HeadersInput = None,
        timeout: Duration | None = None,
    ) -> Delayed:
        """Store a record that the cluster appends to its topic once, and not before it is due.

        Args:
            delay: a duration such as "3d", counted on the leader's clock. Give either this or ``at``.
            at: a time with its zone, as a datetime or as text. A time in the past means now.
            name: replaces the record that waits under this name in the topic. The default is a generated
                name.

        Raises:
            InvalidArgumentError: an argument is not valid, or the record is due in more than ten years.
            LimitExceededError: the cluster holds its maximum of delayed records.
            HoldfastError: the errors of ``Transaction.commit``.
        """
        async with self.transaction(timeout=timeout) as transaction:
            transaction.publish_later(topic, value, key, delay=delay, at=at, name=name, headers=headers)
        return transaction.result.delayed[0]

    async def cancel_delayed(
        self, topic: str, name: str, *, audit: bool = False, timeout: Duration | None = None
    ) -> bool:
        """Cancel a delayed record, and return whether it was still waiting. ``audit`` records that."""
        async with self.transaction(timeout=timeout) as transaction:
            transaction.cancel_delayed(topic, name, audit=audit)
        return transaction.result.cancelled[0]

    async def delayed(
        self,
        topic: str,
        limit: int | None = None,
        *,
        name: str | None = None,
        key: Key | None = None,
        after: str = "",
        timeout: Duration | None = None,
    ) -> list[Delayed]:
        """List the records that wait for a topic, in the order of delivery.

        Args:
            limit: the maximum number of records. None means all.
            name: only the record with this name.
            key: only the records with this key. The broker reads the topic's delayed records to find them.
            after: the ``cursor`` of the last record of an earlier call, to get the next page.
            timeout: for each page of up to 1,000 records.
        """
        if limit is not None:
            check_count(limit, "limit", U32)
        request = timers_pb2.ListDelayedRequest(topic=to_text(topic, "topic"))
        request.name = "" if name is None else to_text(name, "name")
        request.key = b"" if key is None else to_key(key)
        try:
            request.page = bytes.fromhex(after)
        except (TypeError, ValueError):
            raise InvalidArgumentError(
                "after must be the cursor of a delayed record", metadata={"field": "after"}
            ) from None
        found: list[Delayed] = []
        while True:
            request.limit = 0 if limit is None else limit - len(found)
            page = await self._connected.call(Delays.ListDelayed, request, timeout)
            # Brokers of release 0.4 ignore the name and the key.
            found += [
                delayed_of(topic, each.name, each.due_at_us, each.record, each.cursor)
                for each in page.records
                if name in (None, each.name) and (key is None or request.key == each.record.key)
            ]
            if not page.next_page or len(found) == limit:
                return found
            request.page = page.next_page

    async def set_schedule(
        self,
        name: str,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        headers: HeadersInput = None,
        cron: str | None = None,
        every: Duration | None = None,
        timezone: str | tzinfo | None = "UTC",
        missed: Missed = "once",
        timeout: Duration | None = None,
    ) -> ScheduleInfo:
        """Create or replace a schedule, which appends a record to a topic at each tick.

        The next tick stays unless the timing changes, so a program can call this at every start.

        Args:
            cron: five fields, such as "30 2 * * *". Give either this or ``every``.
            every: a duration such as "1h"; at least a second. The first tick is one interval from now.
            timezone: the time zone of ``cron``, as an IANA name or a ``ZoneInfo``; None: UTC.
            missed: which ticks fire after an outage. "once": the newest. "all": each, up to the newest 1,000.
                "skip": the newest, if it is less than a minute late.

        Raises:
            InvalidArgumentError: an argument is not valid, or the schedule would never fire.
            UnknownTopicError: the topic does not exist.
        """
        if (cron is None) == (every is None):
            raise InvalidArgumentError("give either cron or every", metadata={"field": "cron"})
        rule = MISSED.get(to_text(missed, "missed").lower())
        if rule is None:
            raise InvalidArgumentError(
                f"missed must be 'once', 'all' or 'skip', not {missed!r}", metadata={"field": "missed"}
            )
        schedule = timers_pb2.Schedule(
            name=to_text(name, "name"),
            topic=to_text(topic, "topic"),
            record=to_record(value, key, headers),
            cron="" if cron is None else to_text(cron, "cron"),
            # An interval of 0 is sent as 1, because 0 means "absent". The broker refuses it as too short.
            every_us=0 if every is None else duration_us(every, "every") or 1,
            timezone="UTC" if timezone is None else to_text(str(timezone), "timezone"),
            missed=rule,
        )
        request = timers_pb2.SetScheduleRequest(schedule=schedule)
        return schedule_of(await self._connected.call(Schedules.SetSchedule, request, timeout))

    async def schedule(self, name: str, *, timeout: Duration | None = None) -> ScheduleInfo:
        """Describe a schedule.

        Raises:
            UnknownScheduleError: the schedule does not exist.
        """
        request = timers_pb2.GetScheduleRequest(name=to_text(name, "name"))
        return schedule_of(await self._connected.call(Schedules.GetSchedule, request, timeout))

    async def schedules(self, *, timeout: Duration | None = None) -> list[ScheduleInfo]:
        """List the schedules whose topics the caller has any grant on, by name."""
        request = timers_pb2.ListSchedulesRequest()
        found: list[ScheduleInfo] = []
        while True:
            page = await self._connected.call(Schedules.ListSchedules, request, timeout)
            found += map(schedule_of, page.schedules)
            if not page.next_page:
                return found
            request.page = page.next_page

    async def pause_schedule(self, name: str, *, timeout: Duration | None = None) -> ScheduleInfo:
        """Stop the ticks of a schedule until it is resumed. ``set_schedule`` does not resume it.

        Raises:
            UnknownScheduleError: the schedule does not exist.
            FailedPreconditionError: the cluster is below feature level 5.
        """
        request = timers_pb2.PauseScheduleRequest(name=to_text(name, "name"), paused=True)
        return schedule_of(await self._connected.call(Schedules.PauseSchedule, request, timeout))

    async def resume_schedule(self, name: str, *, timeout: Duration | None = None) -> ScheduleInfo:
        """Resume a paused schedule at its first tick from now on. The ticks of the pause never fire.

        Raises:
            HoldfastError: the errors of ``pause_schedule``.
        """
        request = timers_pb2.PauseScheduleRequest(name=to_text(name, "name"))
        return schedule_of(await self._connected.call(Schedules.PauseSchedule, request, timeout))

    async def run_schedule(self, name: str, *, timeout: Duration | None = None) -> None:
        """Publish a schedule's record once more, as a delayed record that is due now.

        This also works while the schedule is paused. Its ``next_at`` and ``last_at`` do not change.

        Args:
            timeout: the seconds to retry; at most 30, because the brokers recognise a retry for a minute.

        Raises:
            UnknownScheduleError: the schedule does not exist.
        """
        request = timers_pb2.RunScheduleRequest(
            name=to_text(name, "name"), transaction_id=self._effects.transaction_id()
        )
        await self._connected.call(
            Schedules.RunSchedule, request, min(to_seconds(timeout, self.options.timeout), _MAX_RUN_S)
        )

    async def delete_schedule(self, name: str, *, timeout: Duration | None = None) -> None:
        """Delete a schedule. No tick of it fires after this call has returned.

        Raises:
            UnknownScheduleError: the schedule does not exist.
        """
        tries = Tries()
        request = timers_pb2.DeleteScheduleRequest(name=to_text(name, "name"))
        try:
            await self._connected.call(Schedules.DeleteSchedule, request, timeout, tries)
        except UnknownScheduleError:
            if not tries.uncertain:  # Otherwise an earlier attempt has deleted it.
                raise
