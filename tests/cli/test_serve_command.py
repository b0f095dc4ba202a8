"""Where ``holdfast serve`` takes its settings from."""

from __future__ import annotations

import logging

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


def test_a_port_open_to_others_is_named(caplog: pytest.LogCaptureFixture) -> None:
    process._check_open(make(listen="127.0.0.1:7450"))
    assert not caplog.records
    process._check_open(make(listen=":7450", peer_listen="[::]:7451"))
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert "listen = 0.0.0.0:7450 is open on every network interface" in record.getMessage()
    process._check_open(make(listen="h:1", peer_listen="[::]:7451", members="n1=h:1/2,n2=i:1/2"))
    assert "listen = h:1 is open to others" in caplog.records[1].getMessage()
    assert "peer_listen = [::]:7451" in caplog.records[2].getMessage()


@pytest.mark.parametrize(
    ("only", "required", "lacks"),
    [(False, False, "authentication"), (True, False, "authentication"), (False, True, "encryption")],
)
def test_a_missing_protection_of_a_public_port_is_named(
    only: bool, required: bool, lacks: str, caplog: pytest.LogCaptureFixture
) -> None:
    tls = {"cert": "a", "key": "b", "ca": "c"}
    process._check_open(make(listen=":7450", tls=tls | {"only": only}, auth={"required": required}))
    assert f", without {lacks}: set" in caplog.records[0].getMessage()
    caplog.clear()
    process._check_open(make(listen=":7450", tls=tls | {"only": True}, auth={"required": True}))
    assert not caplog.records
    process._check_open(make(auth={"required": True}))
    assert "no caller can authenticate" in caplog.records[0].getMessage()


def test_a_setting_with_two_values_takes_the_last(
    started: list[Settings], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["serve", "--set", "auth.admins=ann", "--set", "auth.admins=bob"]) == 0
    assert "--set auth.admins is given more than once" in capsys.readouterr().err
    assert started[0].auth.admins == "bob"
