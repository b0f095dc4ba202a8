"""Tests the service in memory and in virtual time. The tests need pytest-asyncio."""

from io import StringIO

import pytest

from holdfast.testing import TestBus

from .app import create_bus, set_up
from .events import Entry, Issued, Paid
from .resources import Resources

pytestmark = pytest.mark.asyncio


async def test_the_nightly_report_converts_payments() -> None:
    bus, resources = create_bus(), Resources(euros_per_unit={"USD": 0.5}, report=StringIO())
    async with TestBus(bus, state=resources) as test:
        await set_up(bus)
        await test.publish("invoices", Issued(1, "ada", 900), key="ada")
        await test.publish("invoices", Paid(1, "ada", 1000, "USD"), key="ada")
        await test.advance("1d")
    resources.report.seek(0)
    assert resources.report.read() == "owed: {'ada': 400}\n"


async def test_a_payment_waits_for_its_exchange_rate() -> None:
    async with TestBus(create_bus()) as test:
        await test.publish("invoices", Paid(1, "eve", 500, "CHF"), key="eve")
        await test.settle()
        assert test.records("ledger") == []
        await test.publish("rates", 1.1, key="CHF")
        await test.advance("10m")
        assert [each.payload async for each in test.replay("ledger", payload=Entry)] == [Entry("eve", -550)]


async def test_only_an_unpaid_invoice_gets_a_reminder() -> None:
    async with TestBus(create_bus()) as test:
        await test.publish("rates", 1.0, key="EUR")
        for event in (Issued(1, "ada", 900), Issued(2, "eve", 500), Paid(1, "ada", 900)):
            await test.publish("invoices", event, key=event.customer)
        await test.advance("15d")
        assert [record.key for record in test.records("reminders")] == [b"eve"]
