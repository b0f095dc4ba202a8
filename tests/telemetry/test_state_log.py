"""What a broker's log says of its state: once at the start and once at the end of each."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from typing import Any, cast

import msgspec
import pytest

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.delivery.events import DeadRecord, RecordsDied
from holdfast.cluster.results import EngineStatus, PeerStatus, Progress, Role
from holdfast.common.trace_context import TraceContext
from holdfast.rpc.telemetry.state_log import DeadLetterLog, LeaderLog, RoomLog, StateLog
from holdfast.storage.port import Usage

MIB = 1 << 20
THREE = Configuration((Member("n1"), Member("n2"), Member("n3")))


@pytest.fixture(autouse=True)
def _everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)


def status(*connected: str, leader: str | None = "n1", **more: Any) -> EngineStatus:
    """Of n1, which leads if anybody does."""
    role = Role.LEADER if leader == "n1" else Role.FOLLOWER
    peers = tuple(PeerStatus(name, name in connected, 0) for name in ("n2", "n3"))
    given = {"configuration": THREE, **more}
    return EngineStatus("n1", role, 5, leader, 1, 1, 1, 1, 1, 1, peers, True, 0, **given)


def progress(leader: str | None, term: int = 5) -> Progress:
    return Progress(1, 1, term, Role.FOLLOWER, leader)


def facts(entry: logging.LogRecord, *names: str) -> tuple[object, ...]:
    return tuple(vars(entry)[name] for name in names)


# -- who leads ------------------------------------------------------------------------------


def test_each_leader_is_named_once(caplog: pytest.LogCaptureFixture) -> None:
    log = LeaderLog(5.0)
    for now, (leader, term) in enumerate([("n2", 5), ("n2", 5), (None, 6), ("n3", 6), ("n3", 6), ("n3", 7)]):
        log.look(progress(leader, term), status(leader=leader), now)
    assert caplog.messages == ["n2 leads in term 5", "n3 leads in term 6", "n3 leads in term 7"]
    assert facts(caplog.records[1], "leader", "term") == ("n3", 6)


def test_a_lost_majority_is_logged_at_its_start_and_at_its_end(caplog: pytest.LogCaptureFixture) -> None:
    log = LeaderLog(5.0)
    log.look(progress("n1"), status("n2", "n3"), 0.0)
    for now in range(1, 60):
        log.look(progress(None, 6), status(leader=None), float(now))
    log.look(progress("n1", 9), status("n2"), 61.0)
    _, missing, back = caplog.records
    assert missing.getMessage() == (
        "no leader has been known for 5 s, so publishes and groups wait: there is no link to n2 and n3, and "
        "2 of 3 brokers have to be connected. If an earlier line says that a link was refused, follow that "
        "line. Otherwise start them, or repair the network between the brokers"
    )
    assert missing.levelno == logging.WARNING
    assert facts(missing, "unreachable") == (["n2", "n3"],)
    assert back.getMessage() == "n1 leads in term 9, after 60 s without a leader"


@pytest.mark.parametrize(
    ("seen", "text"),
    [
        (status("n2", leader=None), "enough brokers are connected (not n3), but this broker hears of no"),
        (status("n2", "n3", leader=None), "If links keep timing out, check the MTU"),
        (status("n2", leader=None, joining=True), "before all others have answered. It cannot reach n3"),
        (status("n2", "n3", leader=None, joining=True), "may not vote yet. If its volume is not mounted"),
        (
            replace(
                status(leader=None, configuration=THREE.without("n3")),
                peers=(PeerStatus("n2", True, 0, lost_data=True),),
            ),
            "First try to mount the volume of n2",
        ),
        (status(leader=None, configuration=Configuration(())), "add it there with `holdfast cluster add`"),
        (status(leader=None, configuration=Configuration(())), "check that its volume is mounted"),
    ],
)
def test_without_a_leader_it_says_what_to_do(
    seen: EngineStatus, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    log = LeaderLog(5.0)
    for now in (0.0, 5.0, 10.0):
        log.look(progress(None), seen, now)
    (message,) = caplog.messages
    assert text in message


def test_the_advice_changes_when_an_unreachable_voter_returns_without_its_data(caplog):
    log = LeaderLog(5.0)
    down = status(leader=None, configuration=THREE.without("n3"))
    empty = replace(down, peers=(PeerStatus("n2", True, 0, lost_data=True),))
    for now in range(40):
        log.look(progress(None), down if now < 20 else empty, now)
    first, second = caplog.messages
    assert "no link to n2" in first
    assert "mount the volume of n2" in second
    for now in range(40, 60):
        log.look(progress(None), down if now % 2 else status("n2", leader=None), now)
    assert len(caplog.messages) == 10


@pytest.mark.parametrize(("seconds", "advised"), [(4, False), (6, True)])
def test_a_recovery_is_advised_only_when_its_own_cause_has_lasted(seconds, advised, caplog):
    log, waiting = LeaderLog(5.0), status("n2", "n3", leader=None, waits_for_founding=True)
    peers = tuple(replace(peer, lost_data=True) for peer in waiting.peers)
    founded = replace(waiting, waits_for_founding=False, peers=peers)
    for now in range(20 + seconds):
        log.look(progress(None), waiting if now < 20 else founded, now)
    assert ("holdfast recover" in caplog.text) == advised


def test_leaders_that_change_all_the_time_do_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    log = LeaderLog(5.0)
    for term in range(1, 1201):  # ten a second, for two minutes
        log.look(progress("n2", term), status(leader="n2"), term / 10)
    assert len(caplog.messages) == 20
    for now in range(180, 190):
        log.look(progress("n3", 1201), status(leader="n3"), float(now))
    assert caplog.messages[20:] == ["n3 leads in term 1201"], "the last one is never left out"


# -- room -----------------------------------------------------------------------------------


def room(log: RoomLog, now: float, usage: Usage | None = None, *, leader: str = "n1") -> None:
    """One look, with or without room."""
    given = usage or Usage(0, 100 * MIB, 100 * MIB)
    log.look(status(leader=leader, has_room=usage is None, usage=given), now)


def test_refused_publishes_are_logged_at_the_start_and_at_the_end(caplog: pytest.LogCaptureFixture) -> None:
    log = RoomLog(8 * MIB, MIB)
    for now in range(100):
        room(log, now, Usage(57 * MIB, 64 * MIB, 1000 * MIB) if 10 <= now < 90 else None)
    full, free = caplog.records
    assert full.getMessage() == (
        "publishes are refused for lack of space, large ones first; reads continue: "
        "57 MiB of quota_bytes = 64 MiB are used, and 8 MiB are kept free. Raise quota_bytes, "
        "shorten a topic's retention, or delete a topic"
    )
    assert facts(full, "used", "quota") == (57 * MIB, 64 * MIB)
    assert (full.levelno, free.levelno) == (logging.WARNING, logging.INFO)
    assert free.getMessage() == "there is space again: publishes are accepted"


def test_a_full_disk_and_full_followers_are_told_apart(caplog: pytest.LogCaptureFixture) -> None:
    room(RoomLog(8 * MIB, MIB), 0, Usage(0, 1000 * MIB, 7 * MIB))
    room(RoomLog(8 * MIB, MIB), 0, Usage(0, 1000 * MIB, 900 * MIB))
    room(RoomLog(8 * MIB, MIB), 0, Usage(0, 1000 * MIB, 7 * MIB), leader="n2")
    disk, others, follower = caplog.messages
    assert "the disk has 7 MiB left, and 8 MiB are kept free. Free space on it" in disk
    assert "a majority of the brokers has no space. `holdfast cluster status` shows which" in others
    assert "publishes continue while a majority of brokers has space" in follower


def test_room_that_comes_and_goes_does_not_fill_the_log(caplog: pytest.LogCaptureFixture) -> None:
    log = RoomLog(8 * MIB, MIB)
    for now in range(120):
        room(log, now, Usage(64 * MIB, 64 * MIB, 0) if now % 2 else None)
    assert len(caplog.messages) <= 20


# -- dead letters ---------------------------------------------------------------------------


def test_dead_letters_are_logged_once_a_minute_for_each_group(caplog: pytest.LogCaptureFixture) -> None:
    log = DeadLetterLog()
    for now in range(100):
        log.hear(RecordsDied("billing", 2, "billing.dead"), now)
        log.look(now)
    log.hear(RecordsDied("mail", 1, "mail.dead"), 100)
    for now in range(100, 400):
        log.look(now)
    assert caplog.messages == [
        "group billing: 2 dead letters; `holdfast dead-letter list billing.dead` shows the errors",
        "group billing: 120 more dead letters; `holdfast dead-letter list billing.dead` shows the errors",
        "group mail: 1 dead letter; `holdfast dead-letter list mail.dead` shows the errors",
        "group billing: 78 more dead letters; `holdfast dead-letter list billing.dead` shows the errors",
    ]
    assert facts(caplog.records[0], "group", "topic", "records") == ("billing", "billing.dead", 2)
    log.hear(RecordsDied("billing", 1, "billing.dead"), 400)
    assert len(caplog.messages) == 5, "after a quiet minute the next one is said at once"


def test_dead_letters_are_named(caplog: pytest.LogCaptureFixture) -> None:
    """So that a search for an event finds them in the logs of brokers, too."""
    trace = "4bf92f3577b34da6a3ce929d0e0e4736"
    context = TraceContext(f"00-{trace}-00f067aa0ba902b7-01", "")
    dead = [DeadRecord(context if at == 17 else None, "orders", 0, at, 3) for at in range(17, 40)]
    log = DeadLetterLog()
    log.hear(RecordsDied("billing", 1, "billing.dead", (dead[0],)), 0)
    for at in range(1, 23):
        log.hear(RecordsDied("billing", 1, "billing.dead", (dead[at],)), 1)
    log.look(61)
    first, more = caplog.messages
    assert first.startswith("group billing: 1 dead letter, orders[0]@17; `holdfast dead-letter list")
    assert "22 more dead letters, orders[0]@18, orders[0]@19, " in more
    assert "orders[0]@27, …; " in more
    assert [vars(line)["traces"] for line in caplog.records] == [[trace], []]


# -- together -------------------------------------------------------------------------------


class Bridge:
    """The part of the bridge that the log listens to."""

    def __init__(self) -> None:
        self.progress = progress(None)
        self.closed = False
        self.listeners: list[Any] = []

    def listen(self, callback: Any) -> Any:
        self.listeners.append(callback)
        return lambda: self.listeners.remove(callback)


class Clock:
    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def wall_us(self) -> int:
        return 0


async def test_a_change_of_leader_is_logged_as_it_happens(caplog: pytest.LogCaptureFixture) -> None:
    bridge, clock = Bridge(), Clock()
    log = StateLog(cast(Any, bridge), status, clock, reserve=8 * MIB, largest=MIB)
    log.start()
    bridge.progress = msgspec.structs.replace(bridge.progress, leader_id="n2")
    bridge.listeners[0](bridge.progress)
    await asyncio.sleep(0)
    assert caplog.messages == ["n2 leads in term 5"]
    log.hear(RecordsDied("billing", 1, "dead"))
    log.hear(RecordsDied("billing", 3, "dead"))
    log.hear(object())
    bridge.closed = True
    bridge.progress = progress(None)
    clock.now += 10
    await log.close()
    assert not bridge.listeners
    assert [text.partition(";")[0] for text in caplog.messages[1:]] == [
        "group billing: 1 dead letter",
        "group billing: 3 more dead letters",
    ]


async def test_a_fault_of_the_state_log_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def broken() -> EngineStatus:
        raise RuntimeError("a fault")

    log = StateLog(cast(Any, Bridge()), broken, Clock(), reserve=0, largest=0)
    log.start()
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert caplog.messages == ["the broker's state is not logged any more; please report this traceback"]
    await log.close()


@pytest.mark.parametrize(
    ("state", "advice"),
    [
        ({"other_histories": frozenset({"n2", "n3"}), "history": b"old!"}, "may hold the only copy"),
        ({"waits_for_founding": True, "joining": True}, "run `holdfast cluster found`"),
    ],
)
def test_a_broker_that_needs_an_operator_says_so(caplog: pytest.LogCaptureFixture, state, advice) -> None:
    log = LeaderLog(5.0)
    for now in range(20):
        log.look(progress(None), status(leader=None, **state), now)
    (said,) = caplog.messages
    assert advice in said
