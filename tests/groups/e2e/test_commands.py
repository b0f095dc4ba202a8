"""``holdfast group`` against a running broker, as a user's shell runs it."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from typing import Any

import pytest

from holdfast import connect_sync
from holdfast.client.model.groups import GroupDefinition
from tests.support.shell import Holdfast, environment


def _json(holdfast: Holdfast, *arguments: str) -> Any:
    return json.loads(holdfast("group", *arguments, "--json").stdout)


def test_a_group_is_created_described_changed_and_deleted(alone: Holdfast) -> None:
    assert "create one: holdfast group create NAME" in alone("group", "list").stderr
    alone("topic", "create", "orders", "-p", "2")
    alone("topic", "create", "orders.dead")
    alone("publish", "orders", "a", "b", "c", "--key", "k")
    options = [
        *("--topic", "orders", "--ordering", "key", "--semantics", "exactly-once", "--attempts", "5"),
        *("--backoff", "1s..60s", "--dead-letter", "orders.dead", "--ack-timeout", "30s"),
    ]
    made = _json(alone, "create", "billing", *options)
    assert made["definition"] == {
        "topics": ["orders"],
        "patterns": [],
        "exclude": [],
        "semantics": "exactly-once",
        "ordering": "key",
        "attempts": 5,
        "initial_ms": 1_000,
        "maximum_ms": 60_000,
        "multiplier": 2.0,
        "jitter": 0.1,
        "dead_letter": "orders.dead",
        "ack_timeout_ms": 30_000,
        "max_lease_ms": 0,
        "start": "earliest",
        "max_unacked": 50_000,
        "max_retrying": 4_096,
        "fair_by": None,
        "tenant_rate": None,
        "tenant_concurrency": None,
        "on_filter_error": None,
        "time_basis": None,
        "rate_limit": None,
        "where": None,
    }
    assert (made["name"], made["implicit"]) == ("billing", False)
    assert _json(alone, "create", "billing", *options) == made, "one that is just the same is fine"
    assert "GROUP_CONFLICT" in alone("group", "create", "billing", "-t", "orders", status=1).stderr

    changed = _json(alone, "update", "billing", "--attempts", "7", "--start", "2013-07-04T12:00:00Z")
    start = {"start": "2013-07-04T12:00:00Z", "time_basis": "append"}
    assert changed["definition"] == made["definition"] | {"attempts": 7} | start
    assert changed["generation"] > made["generation"]
    loose = _json(alone, "update", "billing", "--attempts", "0", "--dead-letter", "none")
    assert loose["definition"]["dead_letter"] is None

    assert "--yes" in alone("group", "delete", "billing", status=2).stderr
    assert _json(alone, "list")["groups"] == [loose]
    assert _json(alone, "delete", "billing", "--yes")["deleted"] == "billing"
    assert "UNKNOWN_GROUP" in alone("group", "describe", "billing", status=1).stderr
    assert _json(alone, "list") == {"groups": []}


def test_a_filter_is_listed_and_removed(alone: Holdfast) -> None:
    alone("topic", "create", "shop")
    alone("group", "create", "ada", "-t", "shop", "--where", "key == 'ada'")
    assert "shop (filtered)" in alone("group", "list").stdout
    definition = _json(alone, "update", "ada", "--where", "None")["definition"]
    assert (definition["where"], definition["max_unacked"]) == (None, 50_000)


@pytest.mark.release
def test_the_text_output_describes_a_group(alone: Holdfast) -> None:
    alone("topic", "create", "shop")
    alone("topic", "create", "shop.dead")
    alone("publish", "shop", *"abcde")
    alone(
        *("group", "create", "slow", "-t", "shop", "--ordering", "key", "--attempts", "3"),
        *("--backoff", "500ms..2m", "--dead-letter", "shop.dead"),
    )
    alone("group", "create", "watch", "--pattern", "sh?p", "--ack-timeout", "1m", "--backoff", "5s")
    assert alone("group", "list").stdout.splitlines() == [
        "GROUP  READS  SEMANTICS      ORDERING   ATTEMPTS  DEAD LETTERS",
        "slow   shop   at-least-once  key        3         shop.dead",
        "watch  sh?p   at-least-once  partition  no limit",
    ]
    moved = alone(
        *("group", "seek", "slow", "--topic", "shop", "--partition", "0", "--to", "latest", "--yes")
    ).stdout.splitlines()
    assert moved[0] == (
        "slow: reads shop; at-least-once, ordering key; failed records are tried 3 times, after 500ms to 2m, "
        "then go to shop.dead; ack timeout 30s"
    )
    assert moved[1:] == [
        "TOPIC  PARTITION  FLOOR  SETTLED ABOVE  RETRYING  OWNER",
        "shop           0      5              0         0",
    ]
    moved.insert(1, "No record waits for a worker.")
    described = alone("group", "describe", "slow").stdout.splitlines()
    assert "holdfast group seek slow --to position:shop/1@5:" in described.pop(2)
    assert described == moved
    assert alone("group", "describe", "watch").stdout.splitlines()[:3] == [
        "watch: reads sh?p; at-least-once, ordering partition; failed records are retried after 5s, "
        "without limit; ack timeout 1m",
        "5 records wait, and the group has no members.",
        "Start a worker.",
    ]
    assert alone("group", "delete", "watch", "-y").stdout == "deleted watch\n"


@pytest.mark.release
def test_consume_continues_at_the_position_of_a_seek(holdfast: Holdfast) -> None:
    holdfast("topic", "create", "work")
    holdfast("publish", "work", "a", "b", "c")

    def consumed() -> list[str]:
        lines = holdfast("consume", "work", "-g", "readers", "--idle", "1", "--json").stdout.splitlines()
        return [json.loads(line)["value"] for line in lines]

    assert consumed() == ["a", "b", "c"]
    seek = ("group", "seek", "readers", "--topic", "work")
    refused = holdfast(*seek, "--to", "1", status=2).stderr
    assert refused.startswith(
        "holdfast: this moves group readers to 1 in work, and there is no terminal for a confirmation; "
        "add --yes"
    )
    assert consumed() == []
    moved = _json(holdfast, *seek[1:], "--to", "1", "--yes")
    assert [(p["partition"], p["floor"], p["owner"]) for p in moved["partitions"]] == [(0, 1, None)]
    assert consumed() == ["b", "c"]
    holdfast(*seek, "--to", "earliest", "--partition", "0", "--yes")
    assert consumed() == ["a", "b", "c"]
    assert [p["floor"] for p in _json(holdfast, "describe", "readers")["partitions"]] == [3]


@pytest.mark.release
def test_retries_and_restore_handle_a_group_without_waiting_records(holdfast: Holdfast) -> None:
    holdfast("topic", "create", "calm")
    holdfast("group", "create", "calm", "-t", "calm")
    assert holdfast("group", "retries", "calm").stderr == "no records of calm wait\n"
    assert holdfast("group", "retries", "calm", "--parked").stderr == "no records of calm are parked\n"
    assert holdfast("group", "retries", "calm", "--json").stdout == ""
    assert _json(holdfast, "restore", "calm", "--all") == {"restored": 0}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["describe", "nobody"], "UNKNOWN_GROUP"),
        (["update", "nobody", "--attempts", "0"], "UNKNOWN_GROUP"),
        (["delete", "nobody", "--yes"], "UNKNOWN_GROUP"),
        (["retries", "nobody"], "UNKNOWN_GROUP"),
        (["restore", "nobody", "--all"], "UNKNOWN_GROUP"),
        (["seek", "nobody", "-t", "nothing", "--to", "latest", "--yes"], "UNKNOWN_GROUP"),
        (["create", "g", "-t", "nothing"], "create it first, or name a pattern"),
        (["create", "bad name", "--pattern", "x"], "INVALID_ARGUMENT"),
        (["create", "g", "--pattern", "x", "--attempts", "3"], "--dead-letter is missing"),
    ],
)
def test_errors_are_one_clear_line(holdfast: Holdfast, arguments: list[str], message: str) -> None:
    done = holdfast("group", *arguments, status=1)
    assert message in done.stderr
    assert len(done.stderr.splitlines()) <= 2, done.stderr
    assert done.stdout == ""


@pytest.mark.release
def test_a_defined_group_is_consumed_as_a_member(holdfast: Holdfast) -> None:
    def values(*options: str) -> list[str]:
        out = holdfast("consume", "paid", "-g", "ledger", "-y", "--json", *options).stdout
        return [json.loads(line)["value"] for line in out.splitlines()]

    holdfast("topic", "create", "paid")
    holdfast("topic", "create", "paid.dead")
    holdfast("publish", "paid", "a", "b", "c", "d", "e")
    options = ("--member", "m1", "--ordering", "key", "--attempts", "5", "--dead-letter", "paid.dead")
    assert values(*options, "--limit", "2") == ["a", "b"]
    made = _json(holdfast, "describe", "ledger")
    assert not made["implicit"]
    assert (made["definition"]["ordering"], made["definition"]["attempts"]) == ("key", 5)
    assert made["definition"]["dead_letter"] == "paid.dead"
    assert values("--limit", "1") == ["c"], "a defined group is joined without being told so"
    other = holdfast("consume", "paid", "-g", "ledger", "-y", "--ordering", "none", status=1).stderr
    assert "GROUP_CONFLICT" in other
    other = holdfast("consume", "paid.dead", "-g", "ledger", "-y", status=1).stderr
    assert "reads paid; name these" in other
    assert values("--idle", "2") == ["d", "e"]
    holdfast("group", "create", "exact", "-t", "paid", "--semantics", "exactly-once")
    assert "settled by transactions" in holdfast("consume", "paid", "-g", "exact", "-y", status=1).stderr


#: A script that is run without a terminal has what it puts in the background ignore Ctrl-C.
IN_BACKGROUND = ["sh", "-c", 'trap "" INT; exec "$@"', "sh"]


@pytest.mark.release(but=["15-by1"])
@pytest.mark.parametrize(
    ("number", "by"), [(signal.SIGINT, []), (signal.SIGTERM, []), (signal.SIGTERM, IN_BACKGROUND)]
)
def test_a_consumer_that_is_stopped_leaves_its_group(
    holdfast: Holdfast, endpoint: str, number: signal.Signals, by: list[str]
) -> None:
    topic = f"tail-{number}-{len(by)}"
    holdfast("topic", "create", topic)
    holdfast("publish", topic, "a")
    command = [*by, sys.executable, "-m", "holdfast.cli", "consume", topic, "-g", topic, "--member", "m"]
    with subprocess.Popen(command, env=environment(endpoint), stdout=subprocess.PIPE, text=True) as consumer:
        assert consumer.stdout is not None
        assert consumer.stdout.readline().rstrip().endswith("a")
        consumer.send_signal(number)
        assert consumer.wait(30) == 130
    assert _json(holdfast, "lag", topic)["lags"][0]["records"] == 0, "what was printed is acknowledged"


@pytest.mark.release
def test_consume_works_with_an_at_most_once_group(holdfast: Holdfast) -> None:
    holdfast("topic", "create", "ticks")
    holdfast("publish", "ticks", "a", "b")
    holdfast("group", "create", "screen", "-t", "ticks", "--semantics", "at-most-once", "--ordering", "none")
    done = holdfast("consume", "ticks", "-g", "screen", "-y", "--idle", "2", "--json")
    assert [json.loads(line)["value"] for line in done.stdout.splitlines()] == ["a", "b"]
    (note,) = done.stderr.splitlines()
    assert "takes 2 waiting records" in note
    assert "are lost if a member fails" in holdfast("group", "describe", "screen").stdout

    holdfast("publish", "ticks", *map(str, range(250)))
    values = holdfast("consume", "ticks", "-g", "screen", "-y", "--limit", "2", "--json").stdout
    assert [json.loads(line)["value"] for line in values.splitlines()] == ["0", "1"]
    assert _json(holdfast, "lag", "screen")["lags"][0]["records"] == 248, (
        "no more was settled than was printed"
    )
    values = holdfast("consume", "ticks", "-g", "screen", "-y", "--idle", "2", "--json").stdout
    assert [json.loads(line)["value"] for line in values.splitlines()] == [str(n) for n in range(2, 250)]


@pytest.mark.release
def test_consume_reports_a_paused_partition(holdfast: Holdfast, endpoint: str) -> None:
    holdfast("topic", "create", "stuck")
    holdfast("publish", "stuck", "a", "b")
    with connect_sync(endpoint) as bus, bus.join("waiting", GroupDefinition(topics=["stuck"])) as member:
        next(iter(member)).park(error="not now")
        member.settled()
    done = holdfast("consume", "stuck", "-g", "waiting", "-y", "--idle", "2")
    assert done.stdout == ""
    _, line = done.stderr.splitlines()
    assert line.startswith("holdfast: stuck[0] is paused: offset 0 is parked")
