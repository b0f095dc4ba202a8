"""Tests of the web service, without a server and without a broker: `pytest test_fastapi_app.py`."""

import asyncio

import fastapi_app
from fastapi.testclient import TestClient
from httpx import ASGITransport, AsyncClient

from holdfast.testing import TestBus


async def order_and_bill() -> None:
    app = fastapi_app.app
    async with (
        TestBus(fastapi_app.bus) as test,
        app.router.lifespan_context(app),
        AsyncClient(transport=ASGITransport(app), base_url="http://test") as web,
    ):
        answer = await web.post("/orders", json={"customer": "ada", "cents": 1250})
        assert answer.status_code == 202
        await test.settle()
        assert [record.value for record in test.records("web-invoices")] == [
            b'{"text":"ada owes 1250 cents"}'
        ]
        assert (await web.get("/health")).status_code == 200
        fastapi_app.bus.stop()
        await app.state.handling
        assert (await web.get("/health")).status_code == 503


def test_an_order_is_billed() -> None:
    asyncio.run(order_and_bill())


def test_with_fastapis_own_client() -> None:
    test = TestBus(fastapi_app.bus)
    with TestClient(test.wrap(fastapi_app.app)) as web:
        assert web.post("/orders", json={"customer": "ada", "cents": 1250}).status_code == 202
        web.portal.call(test.settle)
        assert len(test.records("web-invoices")) == 1
        assert web.get("/ready").status_code == 200


def test_a_second_test_begins_with_nothing_of_the_first() -> None:
    asyncio.run(order_and_bill())
