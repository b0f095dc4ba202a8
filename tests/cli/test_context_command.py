"""`holdfast context add` takes a folder that `holdfast security` has made."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from holdfast.certificates import Authority
from holdfast.cli.run import FAILED, USAGE, run


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def test_a_folder_is_all_that_a_context_needs(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = Authority.create().issue_client("ada").write(tmp_path / "ada")
    command = ["context", "add", "prod", "--endpoint", "host1:7453", "--certificate", str(folder)]
    assert run([*command, "--use"]) == 0
    capsys.readouterr()
    assert run(["context", "list", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {
        "name": "prod",
        "current": True,
        "endpoints": "host1:7453",
        "ca": str(folder / "ca.crt"),
        "cert": str(folder / "tls.crt"),
        "key": str(folder / "tls.key"),
    }
    assert run([*command, "--replace", "--token-file", "token"]) == USAGE


def test_a_folder_without_a_certificate(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["context", "add", "prod", "-e", "host1:7453", "--certificate", str(tmp_path)]) == FAILED
    assert "cannot be read" in capsys.readouterr().err
