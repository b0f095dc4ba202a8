"""The reasons for which `holdfast recover --promote` refuses."""

import asyncio
import shutil
import socket
from types import SimpleNamespace

import pytest

from holdfast.cli.actions import promotion_checks
from holdfast.cli.commands.recover import recover
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.peer.tcp import HANDSHAKE_SECONDS
from holdfast.storage.identity import open_store
from holdfast.storage.origin import mark_original


def test_a_copied_directory_is_refused_even_with_force(tmp_path, capsys):
    original, copy = tmp_path / "w1", tmp_path / "copy"
    open_store(original, "c", "w1", 1 << 20).close()
    mark_original(original)
    shutil.copytree(original, copy)
    mark_original(copy)
    with pytest.raises(FailedPreconditionError, match="is a copy"):
        recover(copy, promote=True, force=True, yes=True)
    # These reach the next check, which finds that the store is empty.
    for path, moved in ((copy, True), (original.rename(tmp_path / "renamed"), False)):
        with pytest.raises(FailedPreconditionError, match="has not finished copying"):
            recover(path, promote=True, moved=moved, yes=True)
        assert "to rehearse, restore a backup" in capsys.readouterr().err


async def test_a_broker_that_answers_prevents_a_promotion(monkeypatch):
    assert 2 * promotion_checks._HANG_UP_SECONDS < HANDSHAKE_SECONDS
    monkeypatch.setattr(promotion_checks, "_HANG_UP_SECONDS", 0.01)
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        active = {"e1": f"127.0.0.1:{port.getsockname()[1]}"}
        assert await promotion_checks.objections(active, {}, "aa", 7) == []
        port.listen()
        [reason] = await promotion_checks.objections(active, {}, "aa", 7)
    assert "still answer: e1" in reason


@pytest.mark.parametrize("last_index", [0, 7], ids=["without credentials", "idle"])
async def test_a_standby_that_has_a_leader_prevents_a_promotion(monkeypatch, last_index):
    async def ask(*_):
        return SimpleNamespace(history="aa", last_log_index=last_index, leader_id="w3")

    monkeypatch.setattr(promotion_checks, "ask_broker", ask)
    [reason] = await promotion_checks.objections({}, {"w2": ""}, "aa", 7)
    assert "w2 has the leader w3" in reason


@pytest.mark.parametrize(
    ("history", "last_index", "wanted"),
    [("bb", 5, "promoted cluster already"), ("aa", 8, "has more data"), ("aa", 7, ""), ("aa", 0, "")],
)
async def test_the_other_standbys_are_compared(monkeypatch, capsys, history, last_index, wanted):
    async def ask(*_):
        return SimpleNamespace(history=history, last_log_index=last_index, leader_id=None)

    monkeypatch.setattr(promotion_checks, "ask_broker", ask)
    reasons = await promotion_checks.objections({}, {"w2": ""}, "aa", 7)
    assert [wanted in reason for reason in reasons] == [True] * bool(wanted)
    assert ("could not be asked" in capsys.readouterr().err) == (not last_index)


async def test_a_proxy_in_front_of_a_stopped_broker_prevents_no_promotion(monkeypatch):
    monkeypatch.setattr(promotion_checks, "_HANG_UP_SECONDS", 60)
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as proxy:
        active = {"e1": f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"}
        assert await promotion_checks.objections(active, {}, "aa", 7) == []


@pytest.mark.parametrize(("w3", "wanted"), [(("aa", 9), "w3 has more data"), (("bb", 5), "w3 belongs to")])
async def test_the_first_reason_names_the_standby_to_continue_with(monkeypatch, w3, wanted):
    async def ask(node_id, _):
        history, last_index = {"w2": ("aa", 8), "w3": w3}[node_id]
        return SimpleNamespace(history=history, last_log_index=last_index, leader_id=None)

    monkeypatch.setattr(promotion_checks, "ask_broker", ask)
    reasons = await promotion_checks.objections({}, {"w2": "", "w3": ""}, "aa", 7)
    assert wanted in reasons[0]
