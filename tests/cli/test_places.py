"""A record's place has one spelling, and `holdfast where` accepts it and the earlier ones."""

import asyncio
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from holdfast.cli.framework import session
from holdfast.cli.run import USAGE, run

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def bus(monkeypatch):
    async def find_record(topic, partition, offset, **_):
        nothing = {"appended_at": None, "groups": [], "routes": [], "routed_by": None, "routed_from": None}
        return SimpleNamespace(topic=topic, partition=partition, offset=offset, **nothing)

    found = SimpleNamespace(find_record=find_record)
    monkeypatch.setattr(session, "with_client", lambda _, work: asyncio.run(work(found)))


@pytest.mark.parametrize(
    "words",
    [
        ["eu.orders[3]@17"],
        ["eu.orders[3]@17;"],
        ["eu.orders[3]@17", "2026-01-31T09:00:00.5Z"],
        ["eu.orders", "3", "17"],
    ],
)
def test_where_accepts_every_spelling(words, capsys):
    assert run(["where", *words]) == 0
    assert capsys.readouterr().out.startswith("eu.orders[3]@17 ")


@pytest.mark.parametrize(
    "line",
    [
        "",
        "--trace 1",
        "t",
        "t 3",
        "3:17",
        "t[3]@17 t[3]@18",
        "t[3]@17 --key k",
        "t --key k --trace 1",
        "t[3]@" + "9" * 20,
    ],
)
def test_where_refuses_anything_but_the_position_of_one_record(line, capsys):
    assert run(["where", *line.split()]) == USAGE
    assert "place" in capsys.readouterr().err


def test_no_message_has_another_spelling():
    other = re.compile(r"\{[\w.]*partition\}[:@ ]\{[\w.]*offset\}")
    files = [file for folder in ("holdfast", "rpc", "cluster") for file in (ROOT / folder).rglob("*.py")]
    # The cursors of the HTTP API and of the console's search are tokens for programs.
    assert {file.name for file in files if other.search(file.read_text())} == {"offsets.py"}
