"""The conformance drill judges recorded histories rightly, and refuses what it cannot run."""

import asyncio
import re
import sys

import pytest

from holdfast.chaos.drills.__main__ import main
from holdfast.chaos.drills.clients.gateway import Gateway
from holdfast.chaos.drills.clients.history import History, ProgramError, Step
from holdfast.chaos.drills.clients.judge import judge, pauses
from holdfast.chaos.drills.clients.program import Copies
from holdfast.chaos.ports import free_ports
from tests.support.waiting import eventually

FIRST, SECOND = "1:0:0", "2:0:0"


def recorded(step, output, *, stored=None, failures=0, exit_status=0):
    """Return a history of two records of one key, from items of the form "SECOND COPY WORD ID [ATTEMPTS]"."""
    history = History(exit_status=exit_status)
    values = [history.add("ada", step, 0.0, failures=each).value for each in (failures, 0)]
    for item in output.split(", "):
        second, copy, word, number, *attempts = item.split()
        history.hear(int(copy), " ".join([word, values[int(number) - 1], *attempts]), float(second))
    history.stored = [("ada", values[number - 1]) for number in stored or (1, 2)]
    return history


PUBLISHED = "1 0 published 1, 2 0 published 2, "
THEN_SECOND = ", 9 0 started 2 0, 9 0 finished 2"
GOOD = PUBLISHED + "3 0 started 1 0, 4 0 finished 1" + THEN_SECOND
TWICE = PUBLISHED + "3 0 started 1 0, 4 0 finished 1, 5 1 started 1 1, 6 1 finished 1" + THEN_SECOND
LATE = "20 0 started 2 0, 20 0 finished 2"

CORRECT = {
    "plain": recorded(Step.FAIL, GOOD),
    "a repeat during a fault": recorded(Step.KILL_LEADER, TWICE),
    "a retry": recorded(
        Step.FAIL, PUBLISHED + "3 0 started 1 0, 4 1 started 1 1, 4 1 finished 1" + THEN_SECOND, failures=1
    ),
    "two pipes read in the wrong order": recorded(
        Step.FAIL, PUBLISHED + "3 0 started 1 0, 4 1 started 2 0, 4.01 0 finished 1, 5 1 finished 2"
    ),
    "a slow handler is no pause": recorded(
        Step.STOP, PUBLISHED + "3 0 started 1 0, 19 0 finished 1, " + LATE
    ),
    "the status of a JVM": recorded(Step.STOP, GOOD, exit_status=143),
}

WRONG = {
    "not stored": (recorded(Step.KILL_LEADER, GOOD, stored=[2]), "nothing lost", "failed Publish"),
    "not handled": (
        recorded(Step.KILL_LEADER, PUBLISHED + "3 0 started 1 0" + THEN_SECOND),
        "nothing lost",
        "acks a record before",
    ),
    "stored twice": (recorded(Step.FAIL, GOOD, stored=[1, 2, 1]), "nothing stored twice", "idempotency key"),
    "stored out of order": (recorded(Step.FAIL, GOOD, stored=[2, 1]), "order", "publishes"),
    "overtaken in one copy": (
        recorded(
            Step.FAIL, PUBLISHED + "3 0 started 1 0, 4 0 started 2 0, 4.01 0 finished 1, 5 0 finished 2"
        ),
        "order",
        "before its handler has ended",
    ),
    "overtaken by the other copy": (
        recorded(Step.FAIL, PUBLISHED + "3 0 started 1 0, 4 1 started 2 0, 5 0 finished 1, 5 1 finished 2"),
        "order",
        "before its handler has ended",
    ),
    "lease expired": (recorded(Step.OUTLAST_LEASE, TWICE), "attempts", "extend"),
    "ack dropped": (recorded(Step.UPDATE, TWICE), "attempts", "drops outcomes"),
    "no nack": (
        recorded(
            Step.FAIL,
            PUBLISHED + "3 0 started 1 0, 8 0 started 1 1, 8 0 finished 1" + THEN_SECOND,
            failures=1,
        ),
        "attempts",
        "does not nack",
    ),
    "publishing pauses": (
        recorded(
            Step.FREEZE_FOLLOWER,
            "1 0 published 1, 1 0 started 1 0, 1 0 finished 1, 19 0 published 2, " + LATE,
        ),
        "longest pause",
        "18.0 s in publishing",
    ),
    "consuming pauses": (
        recorded(Step.FREEZE_LEADER, PUBLISHED + "3 0 started 1 0, 4 0 finished 1, " + LATE),
        "longest pause",
        "17.0 s in consuming",
    ),
    "a lost response is not asked for again": (
        recorded(Step.LOSE_ANSWERS, PUBLISHED + "3 0 started 1 0, 4 0 finished 1, " + LATE),
        "longest pause",
        "no request_id",
    ),
    "no last settle": (recorded(Step.STOP, TWICE), "clean stop", "Settle"),
    "signal ignored": (recorded(Step.STOP, GOOD, exit_status=None), "clean stop", "ignores the signal"),
    "stop with an error": (recorded(Step.STOP, GOOD, exit_status=1), "clean stop", "status was 1"),
}


@pytest.mark.parametrize("case", CORRECT)
def test_a_correct_history_passes(case):
    assert [str(verdict).split()[0] for verdict in judge(CORRECT[case], max_pause=10)] == ["ok"] * 6


@pytest.mark.parametrize("case", WRONG)
def test_a_mistake_fails_its_property_alone_and_is_named(case):
    history, name, words = WRONG[case]
    [line] = [str(verdict) for verdict in judge(history, max_pause=10) if verdict.mistake]
    assert line.startswith(f"FAILED  {name}: ")
    assert words in line


@pytest.mark.parametrize(
    ("covered", "replayed", "words"),
    [
        ([FIRST, SECOND], [FIRST, SECOND, FIRST, SECOND], "ok .* all 2 records"),
        ([FIRST, SECOND], [FIRST], f"FAILED .* did not report record {SECOND}"),
        ([FIRST, SECOND], [SECOND, FIRST], "FAILED .* after a later record"),
        ([FIRST], [FIRST, SECOND], f"FAILED .* the live record {SECOND}"),
    ],
)
def test_a_named_replay_must_be_whole_marked_and_in_order(covered, replayed, words):
    history = recorded(Step.KILL_LEADER, GOOD)
    history.to_replay = covered
    assert "takes_replays" in history.awaited()
    with pytest.raises(ProgramError, match="the replay's name is 'again'"):
        history.hear(0, f"replayed {FIRST} true", 10.0)
    for value in replayed:
        history.hear(0, f"replayed {value} again", 10.0)
    assert re.match(words, str(judge(history, max_pause=10)[-1]))


def test_a_pause_counts_while_it_lasts():
    history = recorded(Step.FREEZE_FOLLOWER, "3 0 published 1, 5 0 published 2")
    assert max(pauses(history, now=15.0)) == (12.0, "consuming", Step.FREEZE_FOLLOWER)


@pytest.mark.parametrize(
    "line",
    ["Listening on :8080", "published 9:0:0", f"started {FIRST}", f"started {FIRST} x", f"finished {FIRST}"],
)
def test_a_line_outside_the_contract_is_quoted(line):
    with pytest.raises(ProgramError, match=f"printed '{line}'"):
        recorded(Step.START, "1 0 published 1").hear(0, line + "\r\n", 2.0)


@pytest.mark.parametrize(
    ("output", "words"),
    [
        ("1 0 published 1", f"'published {SECOND}'.*flushes"),
        (PUBLISHED + "3 0 started 1 0", f"'finished {FIRST}'"),
        (GOOD, "did not ack"),
    ],
)
def test_a_stall_names_what_the_drill_waits_for(output, words):
    assert re.search(words, recorded(Step.START, output).awaited())


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("exit 3", "ended with status 3"),
        (r"printf '\377\033[2J\n'; cat", r"printed '�\\x1b\[2J'"),
        ("head -c 200000 /dev/zero; cat", "more than 64 KiB"),
    ],
)
async def test_a_program_that_crashes_or_prints_garbage_is_reported(tmp_path, script, words):
    copies = Copies(["sh", "-c", script], History(), tmp_path / "log")
    await copies.start({})
    try:
        with pytest.raises(ProgramError, match=words):
            await eventually(copies.check)
    finally:
        await copies.close()


async def test_the_balancer_takes_the_living_brokers_in_turn():
    async def answer(_, writer):
        writer.write(b"%d\n" % writer.get_extra_info("sockname")[1])
        writer.close()

    ports = dict(zip(("n1", "dead", "n3"), free_ports(3), strict=True))
    servers = [await asyncio.start_server(answer, "127.0.0.1", ports[node]) for node in ("n1", "n3")]
    gateway = Gateway(ports)
    host, port = (await gateway.listen(list(ports))).split(":")
    reached = []
    for _ in range(3):
        reader, writer = await asyncio.open_connection(host, port)
        reached.append(int(await reader.read()))
        writer.close()
    for each in (gateway, *servers):
        each.close()
    assert reached == [ports["n1"], ports["n3"], ports["n1"]]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--command", ""], "is no program"),
        (["--command", "cd examples && ./billing"], "No shell runs the command"),
        (["--command", "'open"], "No closing quotation"),
        (["--command", sys.executable, "--max-pause", "-1"], "no positive number"),
    ],
)
def test_wrong_options_are_refused_before_brokers_start(capsys, arguments, words):
    with pytest.raises(SystemExit, match="2"):
        main(["clients", *arguments])
    assert words in capsys.readouterr().err
