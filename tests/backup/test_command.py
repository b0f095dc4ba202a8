"""``holdfast backup`` and ``restore``: what they refuse before they need a broker, and ``--every``."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from holdfast.cli.run import run
from holdfast.errors import NoLeaderError, StorageError
from holdfast.file_stores.object_store import StoreUnavailableError

POINT = MagicMock(index=7, time_us=0)


@pytest.mark.parametrize(
    ("arguments", "status", "said"),
    [
        (["backup"], 2, "holdfast backup"),
        (["backup", "DIR", "--every", "soon"], 2, "'soon' is not a duration"),
        (["backup", "DIR", "--every", "100ms"], 2, "the minimum is 1s"),
        (["backup", "list", "DIR"], 1, "there is no backup at"),
        (["backup", "verify", "DIR"], 1, "there is no backup at"),
        (["restore", "DIR"], 2, "--data-dir"),
        (["restore", "DIR", "--data-dir", "new"], 1, "there is no backup at"),
        (["restore", "DIR", "--data-dir", "new", "--time", "noon"], 2, "'noon' is not a time"),
        (["restore", "DIR", "--data-dir", "new", "--time", "2026-01-01", "--index", "5"], 2, "not both"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_refusals(
    arguments: list[str],
    status: int,
    said: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(arguments) == status
    printed = capsys.readouterr()
    assert said in printed.err + printed.out
    assert list(tmp_path.iterdir()) == []


def test_every_continues_through_an_outage_and_ends_at_a_refusal(monkeypatch, capsys):
    outcomes = [
        StoreUnavailableError("store down"),
        NoLeaderError("no leader"),
        POINT,
        StorageError("denied"),
    ]
    bus = SimpleNamespace(backup=AsyncMock(side_effect=outcomes))
    monkeypatch.setattr("holdfast.cli.framework.session.with_client", lambda _, work: asyncio.run(work(bus)))
    monkeypatch.setattr(asyncio, "sleep", AsyncMock())
    assert run(["backup", "s3://bucket/bus", "--every", "1h"]) == 1
    printed = capsys.readouterr()
    assert printed.out.startswith("log index 7,")
    first, second, last = printed.err.splitlines()
    assert first.startswith("this backup failed, and the next backup continues where it stopped: store down")
    assert "continues where it stopped: no leader" in second
    assert last.startswith("holdfast: denied")


@pytest.mark.parametrize(
    ("word", "meant"),
    [("verfy", "verify"), ("LIST", "list"), ("nightly", None), ("./verfy", None), ("lists", None)],
)
def test_a_new_directory_that_is_named_like_a_command_gets_a_warning(
    word, meant, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lists").mkdir()
    bus = SimpleNamespace(backup=AsyncMock(return_value=POINT))
    monkeypatch.setattr("holdfast.cli.framework.session.with_client", lambda _, work: asyncio.run(work(bus)))
    assert run(["backup", word]) == 0
    assert bus.backup.call_args.args == (word,)
    warning = capsys.readouterr().err
    assert f"did you mean `backup {meant}`?" in warning if meant else not warning
