"""Synchronous programs: a lazy client, a lifespan, and the broker for their tests."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from holdfast import Context, SyncClient, connect_sync
from holdfast.chaos.ports import free_ports
from holdfast.errors import ClosedError, FailedPreconditionError, UnavailableError
from holdfast.testing import embedded, embedded_broker_sync, embedded_sync

pytestmark = pytest.mark.not_with_secure("the test broker has no certificates")


def test_a_lazy_client_tries_again_and_keeps_nothing_of_a_failed_call():
    address = f"127.0.0.1:{free_ports(1)[0]}"
    bus = connect_sync(address, lazy=True, connect_timeout=1)
    bus.stop()
    assert not bus.ready
    for call in (bus.send, bus.publish):
        with pytest.raises(UnavailableError):
            call("orders", "refused")
    with embedded_broker_sync(settings={"listen": address}):
        bus.create_topic("orders")
        bus.send("orders", "sent")
        bus.flush()
        assert [record.value for record in bus.replay("orders")] == [b"sent"]
        bus.close()


def test_threads_share_a_failed_attempt_to_connect():
    bus, attempts = connect_sync("127.0.0.1:1", lazy=True), []
    lock, together = threading.Lock(), threading.Barrier(4)

    class Gate:
        def __enter__(self):
            together.wait()
            lock.acquire()

        def __exit__(self, *_):
            lock.release()

    async def start():
        attempts.append(1)
        raise UnavailableError("no broker")

    bus._inner._opening_locks[False], bus._client.start = Gate(), start
    with ThreadPoolExecutor(4) as threads:
        calls = [threads.submit(bus.topics) for _ in range(4)]
    assert [type(call.exception()) for call in calls] == [UnavailableError] * 4
    assert attempts == [1]


def test_a_programs_own_client_runs_its_lifespan_on_an_empty_broker_each_time():
    @contextmanager
    def lifespan(bus):
        bus.create_topic("orders")
        bus.create_topic("invoices", partitions=1)
        bus.publish("orders", "book")
        yield "euros"
        bus.publish("invoices", f"ready: {bus.ready}")

    own = connect_sync("127.0.0.1:1", token_file="missing.token", lazy=True, lifespan=lifespan)

    @own.subscriber("orders", group="billing")
    def bill(order: str, context: Context[str], bus: SyncClient):
        bus.publish("invoices", f"{order} in {context.state}, ready: {bus.ready}")
        bus.stop()

    for _ in range(2):
        with embedded_sync(client=own):
            own.run()
            values = [record.value for record in own.replay("invoices")]
        assert values == [b"book in euros, ready: True", b"ready: False"]
    with pytest.raises(ClosedError):
        own.topics()


def test_a_stop_during_the_lifespan_counts():
    @contextmanager
    def lifespan(bus):
        bus.stop()
        yield

    with embedded_sync(lifespan=lifespan) as bus:
        bus.create_topic("orders")
        bus.subscriber("orders", group="billing")(lambda order: None)
        bus.run()
        assert bus.groups() == []
        with pytest.raises(FailedPreconditionError, match="lazy=True"), embedded_sync(client=bus):
            pass


@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize("phase", ["opening", "closing"])
def test_a_lifespan_outlasts_one_signal_but_not_two(request, blocking, phase):
    steps = []
    before = signal.signal(signal.SIGTERM, lambda *_: steps.append("killed"))
    request.addfinalizer(lambda: signal.signal(signal.SIGTERM, before))

    @contextmanager
    def lifespan(bus):
        if phase == "opening":
            signal.raise_signal(signal.SIGTERM)
            assert not steps
        else:
            bus.stop()
        yield
        if phase == "closing":
            signal.raise_signal(signal.SIGTERM)
        steps.append("cleaned")
        signal.raise_signal(signal.SIGTERM)

    def run(bus):
        bus.subscriber("orders", group="billing")(lambda order: None)
        return bus.run()

    async def main():
        async with embedded(lifespan=lifespan) as bus:
            await run(bus)

    if blocking:
        with embedded_sync(lifespan=lifespan) as bus:
            run(bus)
    else:
        asyncio.run(main())
    assert steps == ["cleaned", "killed"]


USERS_TEST = """
import holdfast, pytest
pytest_plugins = ["holdfast.testing.fixtures"]

@pytest.mark.parametrize("again", range(2))
def test_it(holdfast_bus, again):
    holdfast_bus.create_topic("orders")
    with holdfast.connect_sync() as own:
        assert own.publish("orders", "book").offset == 0
"""


def test_the_fixtures_replace_the_brokers_of_the_environment(tmp_path):
    (tmp_path / "test_it.py").write_text(USERS_TEST)
    env = os.environ | {"HOLDFAST_CONTEXT": "production", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-Werror"]
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert "2 passed" in done.stdout, done.stdout + done.stderr
