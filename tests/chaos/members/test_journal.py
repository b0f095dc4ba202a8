"""What processes write down as they go, and what is made of it."""

from __future__ import annotations

from pathlib import Path

import pytest

from holdfast.chaos.checker.delivery_events import Handed, Joined, SessionOver, Silent, Told
from holdfast.chaos.checker.history import Event, HistoryError
from holdfast.chaos.members import journal
from holdfast.chaos.members.evidence import Gone, client_life
from holdfast.chaos.members.verdict import interruptions
from holdfast.chaos.members.work import journal_of


def handed(at: float = 1.0) -> Handed:
    return Handed("w", "mail", "w.7.1", "feed", 0, 3, "feed0:3:", at, received=at - 0.1)


def told(at: float = 2.0) -> Told:
    return Told("w", "mail", "w.7.1", "feed", 0, 3, "ack", at)


def test_events_are_in_the_file_before_the_process_goes_on(tmp_path: Path) -> None:
    path = journal_of(tmp_path, "w", 7)
    book = journal.Journal(path)
    book.add(handed())
    assert journal.read(path) == [handed()]  # not closed, not flushed
    said = told()
    book.add(said)
    assert journal.read(path) == [handed(), told()]
    said.confirmed = 2.5
    book.amend(said)
    book.close()
    assert journal.read(path) == [handed(), said], "what was completed stands once"


def test_the_last_line_of_a_killed_process_may_be_torn_and_no_other(tmp_path: Path) -> None:
    path = tmp_path / "w.7.jsonl"
    book = journal.Journal(path)
    book.add(handed())
    book.close()
    whole = path.read_bytes()
    path.write_bytes(whole + whole[:20])
    assert journal.read(path) == [handed()]
    path.write_bytes(whole[:20] + b"\n" + whole)
    with pytest.raises(HistoryError, match="line 1"):
        journal.read(path)


def test_a_journal_is_put_on_the_clock_of_the_run() -> None:
    events: list[Event] = [handed(), told(), Joined("w", "mail", "w.7.1", "m", 0.5, 0.6)]
    journal.shift(events, 10.0)
    first, second, third = events
    assert isinstance(first, Handed)
    assert (first.at, first.received) == (11.0, 10.9)
    assert isinstance(second, Told)
    assert (second.at, second.confirmed) == (12.0, None)
    assert isinstance(third, Joined)
    assert (third.started, third.at) == (10.5, 10.6)


def joined(session: str, at: float, group: str = "mail") -> Joined:
    return Joined("w", group, session, "m", at - 0.1, at)


def test_the_sessions_of_a_killed_process_end_with_it() -> None:
    events = [joined("w.7.1", 1.0), joined("w.7.2", 2.0), joined("w.7.1", 1.5, "index")]
    found = list(interruptions(events, Gone("w", 7, "kill", 5.0)))
    assert found == [
        SessionOver("w", "mail", "w.7.2", 5.0, known=False),
        SessionOver("w", "index", "w.7.1", 5.0, known=False),
    ]


def test_an_ended_session_is_not_interrupted_again() -> None:
    events = [joined("w.7.1", 1.0), SessionOver("w", "mail", "w.7.1", 3.0)]
    assert list(interruptions(events, Gone("w", 7, "kill", 5.0))) == []
    assert list(interruptions([joined("w.7.1", 1.0)], Gone("w", 7, "leave", 5.0))) == [], "it says so itself"


def test_the_silence_of_a_frozen_process_starts_shortly_before_the_freeze() -> None:
    events = [joined("w.7.1", 1.0), joined("w.7.2", 14.0)]
    found = list(interruptions(events, Gone("w", 7, "freeze", 5.0, 12.0)))
    assert found == [Silent("w", "mail", "w.7.1", 4.0, 13.0)]


def test_a_session_says_whose_it_is() -> None:
    assert client_life("worker-1.4711.2") == ("worker-1", 4711)
