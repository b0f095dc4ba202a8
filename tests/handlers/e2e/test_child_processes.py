"""Handlers that use other processes keep their leases, and their worker keeps running."""

import subprocess
import sys

import pytest

import holdfast
from tests.support.shell import QUIET_FORKS, environment

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="forks")

WORKER = """
import asyncio, itertools, multiprocessing, os, signal, subprocess, sys, threading, time
from concurrent.futures import ProcessPoolExecutor

address, topic, client = sys.argv[1:4]
options = {{}}
{program}
import holdfast  # The program's hooks of a fork thus run while the client is disconnected.

def handle(job: int, record: holdfast.Record):
    os.write(1, b"%d:%d " % (job, record.attempt))
    work(job)
    done.append(job)
    if len(done) == int(sys.argv[4]):
        bus.stop()

async def main():
    async with bus:
        if client == "own-signals":
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, bus.stop)
        await bus.run(signals=client != "own-signals")

if __name__ == "__main__":
    done = []
    bus = (holdfast.connect_sync if client == "sync" else holdfast.connect)(address)
    bus.subscriber(topic, group=topic, ordering="none", concurrency=4, timeout=60, **options)(handle)
    if client == "sync":
        with bus:
            bus.run()
    else:
        asyncio.run(main())
"""


@pytest.fixture
def work_off(endpoint, tmp_path):
    """Run a worker whose handler calls the program's ``work``, and check that each job ran once, quietly."""

    def run(program, client, jobs):
        topic = tmp_path.name.replace("_", "-")
        (tmp_path / "worker.py").write_text(WORKER.format(program=program))
        with holdfast.connect_sync(endpoint) as bus:
            bus.create_topic(topic)
            bus.create_topic(f"{topic}.out")
            for job in range(jobs):
                bus.publish(topic, job)
            done = subprocess.run(
                [sys.executable, *QUIET_FORKS, "worker.py", endpoint, topic, client, str(jobs)],
                cwd=tmp_path,
                env=environment(endpoint) | {"GRPC_VERBOSITY": "NONE"},
                capture_output=True,
                text=True,
                timeout=100,
                check=False,
            )
            assert all("did not exist" in line for line in done.stderr.splitlines()), done.stderr
            assert sorted(done.stdout.split()) == sorted(f"{job}:1" for job in range(jobs))
            assert done.returncode == 0
            assert "death" not in bus.group(topic).redeliveries
            assert not any(each.records for each in bus.lag(topic))
            return sorted(int(record.value) for record in bus.replay(f"{topic}.out", linearizable=True))

    return run


@pytest.mark.release(but=["fork-sync", "fork-own-signals"])
@pytest.mark.parametrize("client", ["sync", "async", "own-signals"])
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_children_work_and_end_at_their_signals(work_off, method, client):
    program = f"""
context, one_at_a_time = multiprocessing.get_context({method!r}), threading.Lock()

def work(job):
    with one_at_a_time:  # The children of one pool must not inherit the pipes of another.
        with context.Pool(2) as pool:
            assert pool.map(abs, [-1, -2]) == [1, 2]
        with ProcessPoolExecutor(2, context) as executor:
            assert executor.submit(abs, -3).result() == 3
        for _ in range(3):  # The signal arrives while the child is still starting.
            child = context.Process(target=time.sleep, args=(30,))
            child.start()
            child.terminate()
            child.join()
            assert child.exitcode == -signal.SIGTERM
        for before_exec in (None, os.getpid):  # With a function, `subprocess` runs the hooks of a fork.
            # Beside an asynchronous client, gRPC's threads run in the child, and abort if their files close.
            child = subprocess.Popen(["sleep", "30"], preexec_fn=before_exec, close_fds=client == "sync")
            child.terminate()
            assert child.wait() == -signal.SIGTERM
"""
    work_off(program, client, jobs=2)


def test_a_slow_fork_costs_no_lease_and_its_child_publishes(work_off):
    program = """
os.register_at_fork(before=lambda: time.sleep(2))  # Brokers wait 1.5 s for a member that just vanishes.

def work(job):
    if not (child := os.fork()):
        bus.publish(f"{topic}.out", job)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""
    assert work_off(program, "sync", jobs=1) == [0]


@pytest.mark.release
def test_forks_in_several_calls_cost_no_lease(work_off):
    program = """
# Forks that overlap, or that follow each other at once, would keep the member away beyond the ack timeout.
options = {"ack_timeout": 5}
os.register_at_fork(before=lambda: time.sleep(0.1))

def work(job):
    end = time.monotonic() + 8
    for number in itertools.takewhile(lambda _: time.monotonic() < end, itertools.count()):
        if not (child := os.fork()):
            if not number:
                bus.publish(f"{topic}.out", job)
            os._exit(0)
        assert bus.worker_status.state is holdfast.WorkerState.WORKING
        assert os.waitpid(child, 0)[1] == 0
    bus.publish(f"{topic}.out", job)
"""
    assert work_off(program, "sync", jobs=4) == [0, 0, 1, 1, 2, 2, 3, 3]


def test_forks_lose_no_records_of_an_at_most_once_group(work_off):
    program = """
options = {"semantics": "at_most_once"}

def work(job):
    if job % 8 == 0:
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)
"""
    work_off(program, "sync", jobs=100)
