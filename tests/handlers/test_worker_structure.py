"""A worker's lifespan, its ``around``, the client as a parameter, and handlers in modules."""

import sys
from contextlib import asynccontextmanager, contextmanager
from functools import wraps
from types import ModuleType

import pytest

from holdfast import Client, Context, SyncClient, connect, subscriber
from holdfast.errors import InvalidArgumentError
from holdfast.testing import TestBus

billing = subscriber("orders", group="billing")


@billing
async def bill(order: str, context: Context[str], bus: Client):
    await bus.publish("invoices", f"{order} in {context.state}")


@asynccontextmanager
async def broken(_):
    raise OSError("no database")
    yield


async def handle(test):
    await test.publish("orders", "book")
    await test.settle()
    return [record.value for record in test.records("invoices")]


async def test_handlers_get_the_client_and_the_state_of_the_lifespan():
    last = []

    @asynccontextmanager
    async def lifespan(bus):
        await bus.create_topic("invoices", partitions=1)
        await bus.publish("invoices", "opened")
        await bus.create_topic("orders", partitions=1)
        yield "euros"
        last.append((await bus.publish("invoices", "closed")).offset)

    bus = connect(lifespan=lifespan)
    bus.include(bill)
    async with TestBus(bus) as test, bus:
        assert not bus.ready
        assert await handle(test) == [b"opened", b"book in euros"]
        assert bus.ready
    assert last == [2]


async def test_a_test_replaces_a_lifespan_that_fails():
    bus = connect(lifespan=broken)
    bus.include(bill)
    with pytest.raises(OSError, match="no database"):
        await TestBus(bus).__aenter__()
    async with TestBus(bus, state="shells") as test:
        test.create_topic("invoices")
        assert await handle(test) == [b"book in shells"]


async def test_a_lifespan_that_fails_ends_the_run_and_allows_another(caplog):
    bus = connect(lifespan=broken)
    bus.include(bill)
    for _ in range(2):
        with pytest.raises(OSError, match="no database"):
            await bus.run()
    assert "run() ends with an error: no database" in caplog.text


async def test_a_missing_lifespan_is_named(caplog):
    async with TestBus() as test:
        test.include(bill)
        assert await handle(test) == []
    assert "pass lifespan=" in caplog.text


@pytest.mark.parametrize("batch", [None, 5])
@pytest.mark.parametrize("plain", [False, True])
async def test_the_workers_around_encloses_the_handlers_own(plain, batch):
    def around(name):
        @contextmanager
        def manager(context):
            context.state.append(f"enter {name}")
            yield
            context.state.append(f"leave {name}")

        return manager

    def in_thread(order, context):
        context.state.append("call")

    async def in_task(order, context):
        in_thread(order, context)

    bus, steps = connect(around=around("worker")), []
    bus.subscriber("orders", group="g", batch=batch, around=around("own"))(in_thread if plain else in_task)
    async with TestBus(bus, state=steps, patience=60) as test:
        await handle(test)
    assert steps == ["enter worker", "enter own", "call", "leave own", "leave worker"]


async def test_mistakes_are_refused_before_any_record():
    def takes_sync(order, bus: SyncClient): ...
    def takes_async(order, bus: Client): ...
    async def undecorated(bus):
        yield

    with pytest.raises(InvalidArgumentError, match="a plain one takes a SyncClient"):
        billing(takes_async)
    with pytest.raises(InvalidArgumentError, match="client of connect_sync"):
        connect().include(billing(takes_sync))
    with pytest.raises(InvalidArgumentError, match=r"around is asynchronous, and handler .*lambda"):
        connect(around=broken).include(billing(lambda order: None))
    with pytest.raises(InvalidArgumentError, match="lifespan must return a context manager"):
        await TestBus(connect(lifespan=undecorated)).__aenter__()
    for wrong in ("shop.orders", takes_sync, sys):
        with pytest.raises(InvalidArgumentError, match="no handler"):
            connect().include(wrong)


@pytest.fixture
def module(monkeypatch):
    def make(name, source):
        monkeypatch.setitem(sys.modules, name, made := ModuleType(name))
        exec(f"from holdfast import subscriber\n{source}", vars(made))
        return made

    return make


UNRESOLVED = """
@subscriber("orders", group="a")
async def typed(order: str, context: "holdfast.Context[app.State]", bus: "Client"):
    context.state["typed"] = type(bus).__name__

@subscriber("orders", group="b", payload=str)
async def own_type(customer: "Client", context, bus: "holdfast.Client" = "default"):
    context.state["own"] = customer, bus
"""


async def test_annotations_for_type_checkers_work_and_defaults_stay(module):
    async with TestBus(state=(seen := {})) as test:
        test.include(module("unresolved", UNRESOLVED))
        await handle(test)
    assert seen == {"typed": "Client", "own": ("book", "default")}


ORDERS = """
from mailing import mail

@subscriber("orders", group="outer")
@subscriber("orders", group="inner")
async def bill(order): ...

alias = bill
made = subscriber("orders", group="made")(mail.function)
"""


async def test_a_module_brings_each_of_its_own_handlers_once(module):
    module("mailing", "@subscriber('orders', group='mail')\nasync def mail(order): ...")
    orders, bus = module("store.orders", ORDERS), connect()
    bus.include(module("store", "from store.orders import bill"))
    bus.include(orders)
    async with TestBus(bus) as test:
        await test.settle()
        assert test.members == ["inner-1", "outer-2", "made-3"]


def test_handlers_that_hide_each_other_are_warned_of(module, caplog):
    connect().include(module("unnamed", "@subscriber('orders', group='a')\ndef _(order): ..."))
    assert "only the last handler named _" in caplog.text


KEPT = "@subscriber('orders', group='kept')\ndef kept(order): ...\n"
LOST = "@subscriber('orders', group='lost')"


@pytest.mark.parametrize(
    "source",
    [
        f"@(lambda inner: lambda order: inner(order))\n{LOST}\ndef bill(order): ...",
        f"{LOST}\ndef bill(order): ...\ndef bill(): ...",
        f"class Billing:\n    {LOST}\n    def bill(order): ...",
    ],
)
def test_include_warns_of_each_handler_that_it_leaves_out(source, module, caplog):
    for _ in range(2):  # A second import replaces the handlers of the first.
        made = module("feeds", KEPT + source)
    connect().include(made)
    [warning] = caplog.messages
    assert "bill of group lost" in warning


def test_a_package_warns_of_its_modules_handlers_unless_they_are_included(module, caplog):
    inner, package, bus = module("mall.billing", KEPT), module("mall", KEPT), connect()
    bus.include(inner)
    bus.include(package)
    assert not caplog.messages
    connect().include(package)
    assert "leaves out handler mall.billing.kept" in caplog.text


def test_an_async_handler_under_a_plain_decorator_is_warned_of(caplog):
    connect().include(bill)
    assert not caplog.messages

    async def ship(order): ...

    connect().include(billing(wraps(ship)(lambda order: ship(order))))  # noqa: PLW0108 (it is the wrapper)
    assert "ship is async, but a decorator without async hides that" in caplog.text
