"""`holdfast group seek --dry-run` counts, and moves nothing."""

import asyncio
import json

import pytest

import holdfast
from holdfast.cli.framework import session
from holdfast.cli.run import run
from holdfast.testing import TestBus


@pytest.fixture(autouse=True)
def _group_at_offset_3_of_10(monkeypatch):
    async def around(work):
        bus = holdfast.connect("broker.invalid:7450")
        async with TestBus(bus), bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish_many("t", [b"x"] * 10)
            await bus.create_group("g", holdfast.GroupDefinition(topics=["t"]))
            await bus.seek_group("g", "t", 3)
            result = await work(bus)
            assert [lag.floor for lag in await bus.lag("g")] == [3]
            return result

    monkeypatch.setattr(session, "with_client", lambda _, work: asyncio.run(around(work)))


@pytest.mark.parametrize(
    ("to", "effect"), [("earliest", (0, 3, 0)), ("latest", (10, 0, 7)), ("5 -t t", (5, 0, 2))]
)
def test_a_dry_run_counts_repeated_and_skipped_records(to, effect, capsys):
    assert run(f"group seek g --dry-run --json --to {to}".split()) == 0
    (move,) = json.loads(capsys.readouterr().out)["partitions"]
    assert (move["to"], move["again"], move["skipped"]) == effect


@pytest.mark.parametrize("choice", ["-t other", "-t t --partition 0 --partition 1"])
def test_a_dry_run_refuses_a_topic_or_partition_that_the_group_does_not_read(choice, capsys):
    assert run(f"group seek g --dry-run --to earliest {choice}".split()) == 1
    assert "does not read" in capsys.readouterr().err
