"""Passes acks and nacks from other threads to a member's event loop."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from holdfast.client.consuming.consumer import NOTHING
from holdfast.client.consuming.membership import check_outcome
from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record, Settler


class FromThreads:
    """Forwards outcomes to a member's loop. Every method returns at once, and need not be awaited.

    Args:
        member: the member that received the records.
        call: calls a function on the loop's thread, soon.
    """

    def __init__(self, member: Settler, call: Callable[..., object]) -> None:
        self._member = member
        self._call = call

    @property
    def subscription(self) -> Settler:
        """Return the wrapped member, which belongs to the loop's thread."""
        return self._member

    @property
    def replay(self) -> str | None:
        """Return the name of the replay that the member reads, or None."""
        return getattr(self._member, "replay", None)

    def ack(self, record: Record) -> Awaitable[None]:
        """See ``Membership.ack``."""
        return self._call_on_loop(self._member.ack, record)

    def nack(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """See ``Record.nack``."""
        check_outcome(delay, error)  # An error on the loop's thread would not reach the caller.
        return self._failed(self._member.nack, record, delay, error)

    def park(self, record: Record, delay: Duration | None = None, error: str = "") -> Awaitable[None]:
        """See ``Record.park``."""
        check_outcome(delay, error)
        return self._failed(self._member.park, record, delay, error)

    def reject(self, record: Record, error: str = "") -> Awaitable[None]:
        """See ``Record.reject``."""
        check_outcome(None, error)
        return self._failed(self._member.reject, record, error)

    def release(self, record: Record) -> Awaitable[None]:
        """See ``Record.release``."""
        return self._failed(self._member.release, record)

    def extend(self, record: Record, seconds: Duration) -> Awaitable[None]:
        """See ``Record.extend``."""
        check_outcome(seconds, field="seconds")
        return self._call_on_loop(self._member.extend, record, seconds)

    def _failed(self, what: Callable[..., object], record: Record, *arguments: object) -> Awaitable[None]:
        """Forward an outcome that leaves the record unhandled."""
        return self._call_on_loop(what, record, *arguments)

    def _call_on_loop(self, what: Callable[..., object], *arguments: object) -> Awaitable[None]:
        self._call(what, *arguments)
        return NOTHING
