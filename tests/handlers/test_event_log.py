"""What the log of a program with handlers says of its groups."""

from __future__ import annotations

import logging

import pytest

from holdfast.client.handlers.groups.event_log import EventLog
from holdfast.client.model.events import Assigned, Disconnected, Paused, Welcomed
from holdfast.errors import UnavailableError


class Time:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def paused(reason: str, partition: int = 0, *, stands: bool = True) -> Paused:
    return Paused("orders", partition, stands, reason, 7)


@pytest.mark.parametrize(
    ("reason", "said"),
    [
        ("max_unacked", "beyond offset 7"),
        ("retries_full", "holdfast group retries billing"),
        ("parked", "holdfast group restore billing"),
        ("storage", "no space"),
    ],
)
def test_a_paused_partition_is_logged_with_its_reason(
    reason: str, said: str, caplog: pytest.LogCaptureFixture
) -> None:
    EventLog("billing", Time()).on_event(paused(reason))
    (line,) = caplog.messages
    assert line.startswith("group billing: orders[0] is paused: ")
    assert said in line


def test_a_pause_is_logged_once_per_minute_and_partition(caplog: pytest.LogCaptureFixture) -> None:
    time = Time()
    event_log = EventLog("billing", time)
    for _ in range(100):
        event_log.on_event(paused("max_unacked"))
        event_log.on_event(paused("", stands=False))
        event_log.on_event(paused("max_unacked", 1))
        time.now += 0.5
    assert len(caplog.messages) == 2
    time.now += 60
    event_log.on_event(paused("max_unacked"))
    assert len(caplog.messages) == 3


def test_a_pause_by_the_client_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    EventLog("billing", Time()).on_event(paused("by_client"))
    assert not caplog.messages


def test_an_outage_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    event_log = EventLog("billing", Time())
    event_log.on_event(Assigned(1, {}))
    for _ in range(5):
        event_log.on_event(Disconnected(UnavailableError("the socket is closed")))
    event_log.on_event(Assigned(1, {}))
    event_log.on_event(Assigned(1, {}))
    first, second = caplog.messages
    assert "the socket is closed" in first
    assert second == "group billing: connected again"
    assert [entry.levelno for entry in caplog.records] == [logging.WARNING, logging.INFO]
    assert {vars(entry)["group"] for entry in caplog.records} == {"billing"}


def test_the_notice_about_the_semantics_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    event_log = EventLog("billing", Time())
    for _ in range(2):
        event_log.on_event(Welcomed("m", "what a consumer loses is lost"))
    assert caplog.messages == ["group billing: what a consumer loses is lost"]


def test_a_flapping_connection_does_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    time = Time()
    event_log = EventLog("billing", time)
    for _ in range(100):
        event_log.on_event(Disconnected(UnavailableError("the socket is closed")))
        event_log.on_event(Assigned(1, {}))
        time.now += 0.5
    assert len(caplog.messages) == 20
