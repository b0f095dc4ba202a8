"""Wakes members that wait for records one by one, as many as there is work for.

In a group without owners, any member can take a record. Waking all members for each append, retry or
departure would cost more than the delivery, because the first takes everything. So only the longest-waiting
member is woken. If it finds records, the next member gets a turn.
"""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.membership.sessions import Session


class Turns:
    """Tracks the streams that wait for records, and whose turn it is to fetch.

    A stream that is woken fetches as soon as any stream may, or passes its turn on before it does anything
    that may take longer.
    """

    def __init__(self, state: GroupState) -> None:
        self._state = state
        #: This maps each waiting stream to the round in which it last looked for records. The oldest stream
        #: comes first.
        self._waiting: dict[Session, int] = {}
        self._round = 0
        self._called: Session | None = None

    def wait(self, session: Session) -> None:
        """Add a stream to those that wait to be woken."""
        self.pass_on(session)
        self._waiting[session] = self._round

    def stop_waiting(self, session: Session) -> None:
        """Remove a stream from those that wait, whatever woke it."""
        self._waiting.pop(session, None)

    @property
    def in_line(self) -> Iterable[Session]:
        """Return the streams in the order in which ``call`` would give them a turn."""
        return self._waiting if self._called is None else (self._called,)

    def call(self) -> None:
        """Wake the longest-waiting member for new records, unless one has the turn already."""
        self._round += 1
        if self._called is None:
            self._call_next()

    def found(self, session: Session) -> None:
        """End the turn of a member that found records, and wake the next: there may be more."""
        if self._called is session:
            self._called = None
        self.call()

    def found_nothing(self, session: Session) -> None:
        """End the turn of a member that found no records; others would find none either."""
        if self._called is session:
            self._called = None

    def pass_on(self, session: Session) -> None:
        """Pass a member's turn, if it has it, to the next waiting member."""
        if self._called is session:
            self._called = None
            self._call_next()

    def _call_next(self) -> None:
        if not self._state.partitions.busy:
            return
        for session, looked in self._waiting.items():
            if looked == self._round:
                return  # This stream and all later ones have already looked in this round.
            if session.accepts_records and session.holder.takes:
                self._called = session
                del self._waiting[session]
                session.notify()
                return
