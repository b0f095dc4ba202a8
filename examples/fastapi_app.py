"""A web service that publishes orders and handles them: `uvicorn fastapi_app:app`."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

import holdfast

bus = holdfast.connect(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"))


class Order(BaseModel):
    customer: str
    cents: int


@bus.subscriber("web-orders", group="web-billing", ordering="key")
async def bill(order: Order) -> None:
    await bus.publish("web-invoices", {"text": f"{order.customer} owes {order.cents} cents"})


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with bus:
        for topic in ("web-orders", "web-invoices"):
            await bus.create_topic(topic, partitions=3, if_not_exists=True)
        # The server has its own handlers for signals.
        app.state.handling = asyncio.create_task(bus.run(signals=False))
        yield
        bus.stop()
        await app.state.handling


app = FastAPI(lifespan=lifespan)


@app.get("/health")
async def health() -> dict[str, str]:
    if app.state.handling.done():  # run() has logged the reason.
        raise HTTPException(503, "the handlers have stopped")
    if not bus.worker_status.state.is_live:
        raise HTTPException(503, str(bus.worker_status))
    return {"handlers": "running"}


@app.get("/ready")
async def ready() -> dict[str, str]:
    if not bus.ready:
        raise HTTPException(503, str(bus.worker_status))
    return {"handlers": "ready"}


@app.post("/orders", status_code=202)
async def place(order: Order) -> dict[str, int]:
    ack = await bus.publish("web-orders", order, key=order.customer)
    return {"partition": ack.partition, "offset": ack.offset}
