"""Where ``holdfast serve`` takes its settings from."""

from __future__ import annotations

import pytest

from holdfast.cli.run import FAILED, run
from holdfast.rpc.process import main as process
from holdfast.rpc.settings import Settings, make


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Settings]:
    """The settings of brokers that would have been started."""
    found: list[Settings] = []
    monkeypatch.setattr("holdfast.rpc.process.main.run", found.append)
    for name in ("HOLDFAST_CONFIG", "HOLDFAST_DATA_DIR"):
        monkeypatch.delenv(name, raising=False)
    return found


def test_set_accepts_settings_that_have_their_own_option(started: list[Settings]) -> None:
    values = {
        "data_dir": "/tmp/wanted",
        "listen": "127.0.0.1:1",
        "peer_listen": "127.0.0.1:2",
        "node_id": "mine",
        "members": "mine=127.0.0.1:1/2",
        "quota_bytes": "100000000",
        "log.format": "json",
    }
    assert (
        run(["serve", *(word for name, value in values.items() for word in ("--set", f"{name}={value}"))])
        == 0
    )
    assert started == [make(**{k: v for k, v in values.items() if "." not in k}, log={"format": "json"})]


def test_an_option_wins_over_set(started: list[Settings]) -> None:
    assert run(["serve", "--set", "node_id=a", "--node-id", "b", "--json", "--set", "log.format=human"]) == 0
    assert (started[0].node_id, started[0].log.format) == ("b", "json")


def test_an_empty_directory_is_refused(started: list[Settings], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["serve", "--data-dir", ""]) == FAILED
    assert "data_dir: is empty" in capsys.readouterr().err
    assert not started


def test_grants_without_encryption_are_named(caplog: pytest.LogCaptureFixture) -> None:
    tls, auth = {"cert": "a", "key": "b", "ca": "c"}, {"required": True}
    process._check_encryption(make(listen=":7450", tls=tls | {"only": True}, auth=auth))
    process._check_encryption(make(listen=":7450", insecure=True))
    assert not caplog.records
    process._check_encryption(make(listen=":7450", tls=tls, auth=auth))
    process._check_encryption(make(auth=auth))
    assert "without encryption: set tls.only" in caplog.messages[0]
    assert "no caller can authenticate" in caplog.messages[1]


def test_a_setting_with_two_values_takes_the_last(
    started: list[Settings], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["serve", "--set", "auth.admins=ann", "--set", "auth.admins=bob"]) == 0
    assert "--set auth.admins is given more than once" in capsys.readouterr().err
    assert started[0].auth.admins == "bob"
