"""Misspelt arguments are found by type checkers, and editors know the right ones."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

import pytest
from mypy import api as mypy

import holdfast
from holdfast.client.blocking.client import _ReplayOptions
from holdfast.testing import TestBus

ROOT = Path(__file__).resolve().parents[3]

#: Each line is wrong by the name after its comment, and by nothing else.
SAMPLE = """
import holdfast
import holdfast.inbox
import holdfast.outbox
from holdfast.testing import TestBus

bus = holdfast.connect("broker:7450", timeout=5.0)
sync = holdfast.connect_sync("broker:7450", timeout=5.0)
holdfast.connect_sync("broker:7450", time_out=5.0)  # time_out
sync.create_topic("orders", partition=3)  # partition
sync.update_topic("orders", retention=3)  # retention
sync.create_topic("orders", retention=7)  # retention
sync.create_topic("orders", retention="7d", retention_size="1GiB", idempotency_ttl_ms=5_000)
holdfast.conect("broker:7450")  # conect
holdfast.outbox.Rely  # Rely
holdfast.inbox.SqlInbox  # SqlInbox
caught: tuple[type[holdfast.HoldfastError], ...] = (holdfast.UnknownTopicError, holdfast.errors.TlsError)
sync.join("billing", topic="orders")  # topic
sync.run(grance=3.0)  # grance
sync.seek_group("billing", "orders", 5, partition=3)  # partition
sync.lag("billing", linearisable=True)  # linearisable
sync.redrive_dead_letters("orders.dead", dryrun=True)  # dryrun
for record in sync.replay("orders", strat=5):  # strat
    print(record.value.decode())
for mail in sync.subscribe("orders", "billing", autoack=True):  # autoack
    mail.ack()


@bus.subscriber("orders", group="billing", concurency=5)  # concurency
async def bill(order: dict[str, int]) -> int:
    return order["id"]


@sync.subscriber("orders", group="billing", batchsize=5)  # batchsize
def pack(order: bytes) -> None: ...


@TestBus().subscriber("orders", group="billing", time_out=5)  # time_out
def ship(order: bytes) -> None: ...


@holdfast.subscriber("orders", group="billing", ordering="keys")  # ordering
def send(order: bytes) -> None: ...


@bus.subscriber("orders", group="billing", ordering="key", dead_letter="orders.dead")
def good(order: bytes) -> int:
    return 1


async def total() -> None:
    async for each in bus.replay("orders", payload=int, start=5):
        print(each.payload.cents)  # cents


print(next(sync.replay("orders", payload=int)).payload.cents)  # cents
print(next(sync.replay("orders", decode=len)).payload.cents)  # cents
print(next(sync.replay("orders", payload=int | None)).payload.real)  # None
pack(b"1")
number: int = good(b"1")
"""


@pytest.mark.slow  # mypy takes long in a fresh clone, where it has no cache.
def test_type_checkers_find_misspelt_arguments(tmp_path: Path) -> None:
    sample = tmp_path / "sample.py"
    sample.write_text(SAMPLE)
    config = ["--config-file", str(ROOT / "pyproject.toml"), "--cache-dir", str(ROOT / ".mypy_cache")]
    told, trouble, _ = mypy.run([*config, "--no-error-summary", str(sample)])
    assert not trouble
    found = dict(re.findall(r"sample\.py:(\d+): error: (.*)", told))
    wanted = {
        str(number): line.partition("  # ")[2]
        for number, line in enumerate(SAMPLE.splitlines(), 1)
        if "  # " in line
    }
    assert found.keys() == wanted.keys(), told
    for number, name in wanted.items():
        assert f'"{name}"' in found[number]


def _parameters(function: Any) -> list[tuple[str, Any, Any]]:
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]


SHARED = sorted(
    name
    for name in vars(holdfast.Client).keys()
    | {name for base in holdfast.Client.__mro__ for name in vars(base)}
    if not name.startswith("_") and inspect.isfunction(getattr(holdfast.SyncClient, name, None))
)


@pytest.mark.parametrize("name", SHARED)
def test_both_clients_have_the_same_parameters(name: str) -> None:
    assert _parameters(getattr(holdfast.SyncClient, name)) == _parameters(getattr(holdfast.Client, name))


def test_type_checkers_know_all_options_of_the_blocking_replay() -> None:
    names = {name for name, _, _ in _parameters(holdfast.Client.replay)}
    assert names - {"self", "topic", "payload", "decode"} == _ReplayOptions.__optional_keys__


def test_the_sync_client_lacks_no_call() -> None:
    public = {name for name in dir(holdfast.Client) if not name.startswith("_")}
    assert public - set(dir(holdfast.SyncClient)) == {"drain", "start"}


def test_there_is_one_list_of_parameters() -> None:
    ours, theirs = (dict(inspect.signature(f).parameters) for f in (holdfast.connect_sync, holdfast.connect))
    del ours["lazy"], ours["lifespan"], theirs["lifespan"]  # Only one of the lifespans is asynchronous.
    assert list(ours.values()) == list(theirs.values())
    own = _parameters(holdfast.subscriber)
    for owner in (holdfast.Client, holdfast.SyncClient, TestBus):
        assert _parameters(owner.subscriber)[1:] == own
        assert inspect.signature(owner.subscriber).return_annotation == "Subscribe"


@pytest.mark.parametrize("client", [holdfast.Client, holdfast.SyncClient])
def test_a_deprecated_call_names_its_replacement(client: Any) -> None:
    assert "use change_topic" in client.update_topic.__deprecated__
    assert "use restore_parked" in client.restore.__deprecated__
