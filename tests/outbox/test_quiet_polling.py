"""The statements of a relay start no traces, while the program's own statements still do."""

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest
import sqlalchemy as sa
from opentelemetry import context
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy.ext.asyncio import create_async_engine

from holdfast.integrations.sqlalchemy.engines import off_loop
from holdfast.integrations.sqlalchemy.relaying import _oldest_row
from holdfast.outbox import Relay, SqlAlchemyOutbox
from tests.support.publishers import Accepting
from tests.support.waiting import eventually


@pytest.mark.parametrize("driver", ["aiosqlite", "pysqlite"])
async def test_opentelemetry_records_no_statement_of_a_relay(tmp_path, driver):
    make = create_async_engine if driver == "aiosqlite" else sa.create_engine
    engine, outbox = make(f"sqlite+{driver}:///{tmp_path}/db"), SqlAlchemyOutbox()
    tracer, traced = TracerProvider(shutdown_on_exit=False).get_tracer("sql"), []

    def instrument(*_):
        # OpenTelemetry's own instrumentations look at this value, and others only start their spans.
        traced.append(
            (not context.get_value("suppress_instrumentation"), tracer.start_span("a").is_recording())
        )

    def create(plain):
        for name in ("engine_connect", "before_cursor_execute"):
            sa.event.listen(plain, name, instrument)
        with plain.begin() as connection:
            outbox.create(connection)
            outbox.put(connection, "orders", b"a")

    await off_loop(engine, create)
    assert set(traced) == {(True, True)}
    traced.clear()
    async with (relay := Relay(Accepting(), outbox, engine.connect))._running(Mock()):
        await eventually(lambda: relay.published)
    await _oldest_row(engine, outbox.table)
    assert set(traced) == {(False, False)}
    await off_loop(engine, lambda plain: plain.dispose())


WITH_SENTRY = """
import asyncio, sys
import sentry_sdk, sqlalchemy as sa
from sentry_sdk.integrations.sqlalchemy import SqlalchemyIntegration
from sqlalchemy.ext.asyncio import create_async_engine
from holdfast.outbox import Relay, SqlAlchemyOutbox
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

class Dropping(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        pass

traces = []
sentry_sdk.init(
    transport=Dropping(), auto_enabling_integrations=False, integrations=[SqlalchemyIntegration()],
    traces_sampler=lambda about: traces.append(about) or 1,
)
engine, outbox = sa.create_engine(f"sqlite:///{sys.argv[1]}"), SqlAlchemyOutbox()
with engine.begin() as connection:
    outbox.create(connection)

async def main():
    other = create_async_engine(f"sqlite+aiosqlite:///{sys.argv[1]}")
    for each in (engine, other):
        with engine.begin() as connection:
            outbox.put(connection, "orders", b"a")
        async with (relay := Relay(Accepting(), outbox, each.connect))._running(print):
            await eventually(lambda: relay.published)
    await other.dispose()

asyncio.run(main())
with engine.begin() as connection:
    connection.exec_driver_sql("SELECT 1")
print(len(traces), len(sentry_sdk.get_isolation_scope()._breadcrumbs))
"""


@pytest.mark.slow  # `make test` does not install Sentry's SDK.
def test_sentry_sees_only_the_four_statements_of_the_program(tmp_path):
    variables = {name: value for name, value in os.environ.items() if not name.startswith("SENTRY_")}
    command = [sys.executable, "-c", WITH_SENTRY, tmp_path / "db"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("4 4\n", "")
