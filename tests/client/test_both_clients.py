"""Finds every public function and class that takes a client, and tries it with both clients.

Each trial is written once. A synchronous client makes it in a thread without an event loop.
"""

import asyncio
import inspect
import pkgutil
import re
import sqlite3
from contextlib import closing
from importlib import import_module

import pytest

import holdfast
import holdfast.integrations
from holdfast import Appender, NewRecord, SyncClient
from holdfast.errors import InvalidArgumentError
from holdfast.integrations.arrow import scan
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.testing import TestBus, embedded, embedded_broker_sync, embedded_sync
from scripts.reference.python import _MODULES
from tests.support.waiting import eventually

#: Programs get these from a call, and never pass them a client.
MADE_BY_HOLDFAST = {"SyncClient", "SyncSubscription", "SyncTable", "SyncTestBus", "Table"}
#: This is kombu's class, whose `client` is a connection of kombu.
FOREIGN = {"Transport"}
TRIALS = {}


def takes_client(function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return False
    # A type in brackets is an argument of a callback, and `client: str` is a broker's address.
    types = [(each.name, re.sub(r"\[.*\]", "", str(each.annotation))) for each in parameters]
    return any(
        re.search(r"Client\b", kind) or (name in ("bus", "client") and kind not in ("str", "Mapping"))
        for name, kind in types
    )


def public_callables():
    integrations = pkgutil.iter_modules(holdfast.integrations.__path__, "holdfast.integrations.")
    for module in map(import_module, [*_MODULES, *(each.name for each in integrations)]):
        for name in getattr(module, "__all__", ()):
            yield name, (found := getattr(module, name))
            for method, function in inspect.getmembers(found, inspect.isfunction):
                if inspect.isclass(found) and not method.startswith("_"):
                    yield f"{name}.{method}", function


def test_every_callable_that_takes_a_client_is_tested_here():
    found = {name for name, each in public_callables() if takes_client(each)}
    assert found - MADE_BY_HOLDFAST - FOREIGN == {name for names in TRIALS for name in names}


def trial(*names):
    return lambda function: TRIALS.setdefault(names, function)


async def either(bus, asynchronous, synchronous):
    """Make the call that fits the client."""
    return await (asyncio.to_thread(synchronous) if isinstance(bus, SyncClient) else asynchronous())


@pytest.fixture(scope="module")
def address():
    with embedded_broker_sync() as address:
        yield address


@pytest.fixture(params=["connect", "connect_sync"])
async def bus(request, address):
    """Yield a client that is not open."""
    if request.param == "connect":
        yield (bus := holdfast.connect(address, context=""))
        await bus.close()
    else:
        yield (bus := holdfast.connect_sync(address, context="", lazy=True))
        bus.close()


@pytest.fixture
async def witness(address):
    async with holdfast.connect(address, context="") as witness:
        await witness.create_topic("orders", partitions=1, idempotency_ttl_ms=60_000)
        yield witness
        await witness.delete_topic("orders")


async def opened(bus):
    return bus if isinstance(bus, SyncClient) else await bus.start()


async def stored(bus):
    return [record.value async for record in bus.replay("orders")]


@trial("Appender")
async def appender(bus, witness, _):
    loader = Appender(await opened(bus), "orders")
    assert await loader.partitions() == 1
    await loader.append([NewRecord(b"1")])
    await either(bus, lambda: loader.append([NewRecord(b"2")]), lambda: loader.append_sync([NewRecord(b"2")]))
    assert (loader.done, await stored(witness)) == (2, [b"1", b"2"])


@trial("Relay")
async def relay(bus, witness, folder):
    outbox = SqliteOutbox()
    with closing(sqlite3.connect(folder / "db")) as db, db:
        db.execute("BEGIN")
        outbox.create(db)
        outbox.put(db, "orders", b"1")
    relay = Relay(await opened(bus), outbox, lambda: sqlite3.connect(folder / "db"))
    running = asyncio.create_task(either(bus, relay.run, relay.run_sync))
    try:
        await eventually(lambda: relay.published or running.done())
    finally:
        relay.stop()
        await running
    assert await stored(witness) == [b"1"]


@trial("scan")
async def arrow_scan(bus, witness, _):
    await witness.publish("orders", b"1")
    if isinstance(bus, SyncClient):
        assert scan(bus, "orders").to_reader().read_all()["value"].to_pylist() == [b"1"]
    else:
        # An Arrow stream blocks its reader, which would stop the event loop that has to fill the stream.
        with pytest.raises(InvalidArgumentError, match="connect_sync"):
            scan(await opened(bus), "orders")


@trial("TestBus")
async def in_memory(bus, witness, _):
    handled = []
    bus.subscriber("orders", group="g")(lambda order: handled.append(order))  # noqa: PLW0108

    async def asynchronous():
        async with TestBus(bus) as test:
            await bus.publish_later("orders", b"1", delay=60)
            await test.advance(60)

    def synchronous():
        with TestBus(bus) as test:
            bus.publish_later("orders", b"1", delay=60)
            test.advance(60)

    await either(bus, asynchronous, synchronous)
    assert (handled, await stored(witness)) == ([b"1"], [])


@trial("embedded", "embedded_sync")
async def embedded_brokers(bus, _, folder):
    (setup := folder / "bus.toml").write_text("[topics.invoices]\npartitions = 1\n")

    async def asynchronous():
        async with embedded(client=bus, setup=setup):
            return await bus.topics()

    def synchronous():
        with embedded_sync(client=bus, setup=setup):
            return bus.topics()

    assert [topic.name for topic in await either(bus, asynchronous, synchronous)] == ["invoices"]


@pytest.mark.parametrize("names", TRIALS, ids=lambda names: names[0])
async def test_each_callable_works_with_either_client(names, bus, witness, tmp_path):
    await TRIALS[names](bus, witness, tmp_path)
