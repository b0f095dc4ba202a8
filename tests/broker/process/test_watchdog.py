"""Checks what the watchdog takes for a stuck thread, in virtual time."""

import logging
import threading

from holdfast.rpc import settings
from holdfast.rpc.process import watchdog
from holdfast.rpc.process.watchdog import INTERVAL_S, Watchdog, WatchedThread


class Rig:
    def __init__(self, monkeypatch, **limits):
        self.pings, self.changes, self.exits, self.step_downs = [], [], [], []
        self.starved_s = 0.0
        monkeypatch.setattr(watchdog, "starved_seconds", lambda _: self.starved_s)
        monkeypatch.setattr(watchdog.os, "_exit", self.exits.append)
        threads = [WatchedThread("engine", threading.current_thread(), self.pings.append)]
        self.watchdog = Watchdog(
            settings.Watchdog(**limits), threads, lambda: self.step_downs.append(True), self.changes.append
        )
        self.watchdog.check(INTERVAL_S)

    def run(self, seconds, starved=0.0):
        for _ in range(round(seconds / INTERVAL_S)):
            self.starved_s += starved * INTERVAL_S
            self.watchdog.check(INTERVAL_S)

    def answer(self):
        self.pings.pop()()


def test_a_silent_thread_is_stuck_until_it_answers(monkeypatch):
    rig = Rig(monkeypatch)
    rig.run(9.5)
    assert not rig.changes
    rig.run(300)
    assert (rig.changes, len(rig.step_downs), len(rig.pings), rig.exits) == ([True], 600, 1, [])
    rig.answer()
    rig.run(5)
    assert (rig.changes, len(rig.step_downs)) == ([True, False], 600)
    assert rig.watchdog.stalls == 1


def test_a_paused_process_is_not_stuck(monkeypatch):
    rig = Rig(monkeypatch)
    rig.watchdog.check(3600)
    rig.run(5)
    assert not rig.changes


def test_waiting_for_a_processor_does_not_count(monkeypatch):
    rig = Rig(monkeypatch)
    rig.run(95, starved=0.9)
    assert not rig.changes
    rig.run(10, starved=0.9)
    assert rig.changes == [True]


def test_long_work_in_slow_turns_is_not_stuck(monkeypatch):
    rig = Rig(monkeypatch)
    for _ in range(100):
        rig.run(9)
        rig.answer()
    assert not rig.changes


def test_the_watchdog_acts_although_the_log_is_blocked(monkeypatch):
    rig = Rig(monkeypatch, exit_ms=70_000)
    handler = logging.Handler()
    handler.emit = lambda _: None
    monkeypatch.setattr(watchdog.logger, "handlers", [handler])
    with handler.lock:
        rig.run(69.5)
        assert (rig.changes, rig.exits) == ([True], [])
        rig.run(0.5)
    assert rig.exits == [1]
