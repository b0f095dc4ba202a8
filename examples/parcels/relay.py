"""Publishes the rows of the outbox: `python -m parcels.relay`."""

import asyncio
import logging
import os
import signal

from opentelemetry import metrics
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from sqlalchemy import NullPool, create_engine

import holdfast
from holdfast.outbox import Relay

from . import settings
from .models import outbox


def create_relay(bus: holdfast.Client) -> Relay:
    engine = create_engine(settings.DATABASE_URL, poolclass=NullPool)  # The relay keeps one connection.
    return Relay(bus, outbox, connect=engine.connect, strict_order=True)


async def main() -> None:
    logging.basicConfig(level=logging.INFO)
    if "OTEL_EXPORTER_OTLP_ENDPOINT" in os.environ:  # An alert fires if the relay's metric stops.
        metrics.set_meter_provider(MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter())]))
    async with holdfast.connect() as bus:
        relay = create_relay(bus)
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, relay.stop)
        await relay.run()


if __name__ == "__main__":
    asyncio.run(main())
