"""The tests that the guide to testing shows pass against the program that it shows."""

import runpy
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import pytest
from fastapi.testclient import TestClient

import holdfast
from holdfast.testing import TestBus

from .guide import blocks, run_block

PAGE = "build/testing.md"
(APP,) = blocks(PAGE, "Testing handlers")


def only_test(names):
    (test,) = (value for name, value in names.items() if name.startswith("test_"))
    return test


async def test_the_asynchronous_tests_pass_one_after_the_other(monkeypatch):
    monkeypatch.setitem(sys.modules, "app", ModuleType("app"))
    exec(APP, vars(sys.modules["app"]))
    first = await run_block(blocks(PAGE, "Test a handler")[0])
    second = await run_block(blocks(PAGE, "Test retries and delays")[0], bus=first["bus"], TestBus=TestBus)
    await only_test(first)()
    await only_test(second)()


def test_the_synchronous_test_passes():
    program = APP.replace('7450")', '7450", lazy=True)').replace("connect(", "connect_sync(")
    names = {"__name__": "app", "TestBus": TestBus}
    exec(program.replace("async ", "").replace("await ", ""), names)
    exec(blocks(PAGE, "Synchronous programs")[0], names)
    only_test(names)()


async def test_a_state_replaces_the_lifespan():
    bus, banks = holdfast.connect("broker.invalid:7450", lifespan=pytest.fail), []

    @bus.subscriber("orders", group="billing")
    async def bill(order: dict, context: holdfast.Context) -> None:
        banks.append(context.state.bank)

    code = blocks(PAGE, "Databases and other resources")[0]
    await run_block(code, bus=bus, TestBus=TestBus, Resources=SimpleNamespace, FakeBank=lambda: "fake")
    assert banks == ["fake"]


def test_the_test_with_fastapis_client_passes():
    names = runpy.run_path(Path(__file__).parents[2] / "examples/fastapi_app.py")
    exec(blocks(PAGE, "FastAPI's TestClient")[0], names | {"TestBus": TestBus, "TestClient": TestClient})


async def test_a_test_bus_without_a_client_runs_an_included_handler():
    orders = []

    @holdfast.subscriber("orders", group="billing")
    async def bill(order: dict) -> None:
        orders.append(order)

    code = blocks(PAGE, "With and without your client")[0]
    await run_block(code, TestBus=TestBus, bill=bill)
    assert orders == [{"cents": 1250}]
