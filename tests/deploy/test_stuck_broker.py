"""Blocks a thread of a real broker, and watches the broker as its supervisor and its clients do."""

import asyncio
import re
import socket
import tempfile

import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.probe import leader_of
from tests.support.waiting import eventually_sync

from .kit import Process

# A thread is stuck for as long as a file with its name exists.
FAULTS = """
import pathlib, re, time
from holdfast.cluster.engine import Engine
from holdfast.rpc.process.garbage import Collector

def plant(name, method):
    def planted_fault(*args):
        while pathlib.Path(__file__).with_name(name).exists():
            time.sleep(0.05)
        if pathlib.Path(__file__).with_name("native").exists():
            re.match("(a+)+b", "a" * 64)
        return method(*args)
    return planted_fault

Engine.turn = plant("engine", Engine.turn)
Collector.step = plant("event loop", Collector.step)
"""


@pytest.fixture
def start(tmp_path):
    brokers = {}

    def start(count, **env):
        ports = {f"n{number}": port for number, port in enumerate(free_ports(count, run=2), 1)}
        members = ",".join(f"{name}=127.0.0.1:{port}/{port + 1}" for name, port in ports.items())
        for name, port in ports.items():
            home = tmp_path / name
            home.mkdir()
            (home / "sitecustomize.py").write_text(FAULTS)
            command = f"serve --node-id {name} --members {members} --data-dir {home}/data"
            command += f" --listen 127.0.0.1:{port} --peer-listen 127.0.0.1:{port + 1}"
            own = {"PYTHONPATH": str(home), "HOLDFAST_WATCHDOG_STUCK_MS": "1000"}
            brokers[name] = Process(command.split(), own | env, port, home / "log")
            brokers[name].start()
        for broker in brokers.values():
            broker.wait("readiness")
        return dict(brokers)

    yield start
    for broker in brokers.values():
        broker.kill()


def wait_for_stack(home, heading):
    eventually_sync(
        lambda: re.search(f"{heading}.*\n( +File .*\n)*.* in planted_fault", (home / "log").read_text())
    )


@pytest.mark.release(but=["engine"])
@pytest.mark.parametrize("thread", ["event loop", "engine"])
async def test_clients_carry_on_without_a_stuck_leader(start, tmp_path, thread):
    brokers = start(3)
    async with holdfast.connect([broker.address for broker in brokers.values()]) as bus:
        await bus.create_topic("jobs", partitions=1)
        async with bus.join("workers", holdfast.GroupDefinition(topics=["jobs"])) as member:
            name = eventually_sync(lambda: leader_of(brokers["n1"].address, 5))
            stuck = brokers.pop(name)
            (tmp_path / name / thread).touch()
            await asyncio.to_thread(wait_for_stack, tmp_path / name, f"the {thread} has been stuck")
            async with asyncio.timeout(40), holdfast.connect([b.address for b in brokers.values()]) as other:
                await other.publish("jobs", b"work")
                assert (await anext(aiter(member))).value == b"work"
                await bus.publish("jobs", b"more")
    checks = ("liveness", "readiness", "")
    # A stuck event loop answers no check at all.
    for check in checks if thread == "engine" else ():
        stuck.wait(check, passes=False)
    (tmp_path / name / thread).unlink()
    for check in checks:
        stuck.wait(check)


@pytest.mark.release
def test_a_broker_that_stays_stuck_exits(start, tmp_path):
    (broker,) = start(1, HOLDFAST_WATCHDOG_EXIT_MS="4000").values()
    (tmp_path / "n1/event loop").touch()
    wait_for_stack(tmp_path / "n1", "exiting")
    assert broker.terminate(30) == 1


@pytest.mark.release
def test_native_code_that_keeps_the_interpreter_lock_shows_its_stack_and_ends_the_keepalives(start, tmp_path):
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"{folder}/notify")
        start(1, NOTIFY_SOCKET=f"{folder}/notify", WATCHDOG_USEC="200000")
        systemd.settimeout(30)
        signs = (state for state in iter(lambda: systemd.recv(64), None) if state != b"READY=1")
        assert [next(signs), next(signs)] == [b"WATCHDOG=1"] * 2
        (tmp_path / "n1/native").touch()
        wait_for_stack(tmp_path / "n1", "most recent call first")
        systemd.settimeout(0.2)
        with pytest.raises(TimeoutError):
            list(iter(lambda: systemd.recv(64), None))
