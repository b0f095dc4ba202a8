"""Whole programs with clients: what they leave behind when they end, fork, or make one for each call."""

from __future__ import annotations

import ctypes
import subprocess
import sys
from collections.abc import Callable

import pytest

import holdfast
from tests.support.shell import QUIET_FORKS, environment

Program = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def program(endpoint: str) -> Program:
    """Runs a program that finds its broker's address in ``A``."""

    def run(code: str, **more: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [
                sys.executable,
                *QUIET_FORKS,
                "-c",
                f"import asyncio, os, sys, holdfast\nA = {endpoint!r}\n{code}",
            ],
            env=environment(endpoint) | more,
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )

    return run


def stored(endpoint: str, topic: str) -> list[bytes]:
    with holdfast.connect_sync(endpoint) as bus:
        return sorted(record.value for record in bus.replay(topic, linearizable=True))


# -- the end of a program ---------------------------------------------------------


def test_sent_records_arrive_when_a_program_exits_without_closing(program: Program, endpoint: str) -> None:
    done = program("""
bus = holdfast.connect_sync(A)
bus.create_topic("unclosed")
for _ in range(2000):
    bus.send("unclosed", b"x")
sys.exit(3)
""")
    assert (done.returncode, done.stderr) == (3, "")
    assert len(stored(endpoint, "unclosed")) == 2000


def test_the_number_of_lost_records_is_logged_when_the_event_loop_has_ended(program: Program) -> None:
    done = program("""
async def main():
    bus = await holdfast.connect(A).start()
    await bus.create_topic("lost")
    for _ in range(2000):
        bus.send("lost", b"x")
asyncio.run(main())
""")
    assert done.returncode == 120
    assert "2000 records are not acknowledged and may be lost" in done.stderr


LOSSES = {
    "never closed": ("holdfast.connect_sync(A).send('missing', b'x')", 120),
    "exit in the block": (
        "with holdfast.connect_sync(A) as bus:\n    bus.send('missing', b'x')\n    sys.exit(0)",
        120,
    ),
    "failed long ago": (
        """
async def main():
    bus = await holdfast.connect(A).start()
    bus.send("missing", b"x")
    await asyncio.gather(bus.publish("missing", b"x"), return_exceptions=True)
asyncio.run(main())""",
        120,
    ),
    "child": (
        """
import multiprocessing
def send():
    holdfast.connect_sync(A).send("missing", b"x")
child = multiprocessing.get_context("fork").Process(target=send)
child.start()
child.join()
sys.exit(child.exitcode)""",
        120,
    ),
    "caught": (
        """
bus = holdfast.connect_sync(A)
bus.send("missing", b"x")
try:
    bus.flush()
except holdfast.errors.UnknownTopicError:
    pass""",
        0,
    ),
}


@pytest.mark.parametrize(("code", "status"), LOSSES.values(), ids=LOSSES)
def test_a_program_fails_if_it_has_lost_a_sent_record_unawares(
    program: Program, code: str, status: int
) -> None:
    done = program(f"import atexit\natexit.register(print, 'cleaned up')\n{code}")
    assert (done.returncode, done.stdout) == (status, "cleaned up\n"), done.stderr
    assert ("records of send() were lost" in done.stderr) == bool(status)
    assert "Traceback" not in done.stderr


@pytest.mark.release
def test_a_program_ends_soon_when_the_cluster_is_away(program: Program) -> None:
    done = program("""
from holdfast.chaos.processes import LocalCluster
import pathlib, tempfile, time
with tempfile.TemporaryDirectory() as folder, LocalCluster(pathlib.Path(folder), size=1) as cluster:
    bus = holdfast.connect_sync(cluster.endpoints[0])
    bus.create_topic("t")
began = time.monotonic()
for _ in range(10):
    bus.send("t", b"x")
import atexit
atexit._run_exitfuncs()
print(time.monotonic() - began)
""")
    assert "10 records are not acknowledged and may be lost, for the program ended" in done.stderr
    assert float(done.stdout) < 20  # and not delivery_timeout


# -- forks ------------------------------------------------------------------------------

FORK = """
import multiprocessing
def child(name):
    with holdfast.connect_sync(A) as own:
        own.publish("{topic}", b"own " + name)
    if {inherited}:
        bus.publish("{topic}", b"inherited " + name)
def fork():
    context = multiprocessing.get_context("fork")
    children = [context.Process(target=child, args=(b"%d" % n,), daemon=True) for n in range(2)]
    for each in children:
        each.start()
    for each in children:
        each.join(60)
    print([each.exitcode for each in children])
"""


@pytest.mark.parametrize("state", ["open", "closed"])
def test_forks_of_a_process_with_a_client_have_clients(program: Program, endpoint: str, state: str) -> None:
    topic = f"forked-{state}"
    done = program(
        FORK.format(topic=topic, inherited=state == "open")
        + f"""
bus = holdfast.connect_sync(A)
bus.create_topic("{topic}")
bus.publish("{topic}", b"parent")
if "{state}" == "closed":
    bus.close()
fork()
with bus:
    bus.publish("{topic}", b"parent")
"""
    )
    assert (done.stdout, done.stderr) == ("[0, 0]\n", "")
    inherited = [b"inherited 0", b"inherited 1"] if state == "open" else []
    assert stored(endpoint, topic) == [*inherited, b"own 0", b"own 1", b"parent", b"parent"]


def test_a_fork_that_cannot_use_a_client_gets_a_clear_error(program: Program) -> None:
    done = program(
        FORK.format(topic="t", inherited=False)
        + """
os.register_at_fork(after_in_child=lambda: os.write(2, b"the child runs Python\\n"))
async def main():
    async with holdfast.connect(A) as bus:
        fork()
        print((await bus.status()).role)
asyncio.run(main())
"""
    )
    started = done.stderr.count("the child runs Python")
    refused = done.stderr.count("FailedPreconditionError: this process was forked while a Holdfast client")
    # gRPC's fork handlers run before Python's hooks. A child that hangs any later fails this test.
    if done.stdout in ("[None, 1]\nleader\n", "[1, None]\nleader\n") and started == refused == 1:
        pytest.xfail("a known fault: docs/reference/limits.md")
    assert (done.stdout, refused) == ("[1, 1]\nleader\n", 2)


#: This forks as uWSGI does: from C, without Python's hooks.
BARE_FORK = """
import ctypes, signal
if ctypes.PyDLL(None).fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
signal.alarm(60)
"""


def test_a_fork_without_hooks_gets_the_cure_instead_of_a_hang(program: Program) -> None:
    done = program(f"""
bus = holdfast.connect_sync(A)
{BARE_FORK}
for call in (lambda: bus.publish("t", b"x"), lambda: bus.send("t", b"x"), bus.flush, bus.__enter__,
             lambda: holdfast.connect_sync(A)):
    try:
        call()
    except holdfast.FailedPreconditionError as error:
        print(error, flush=True)
bus.close()
os._exit(0)
""")
    assert (done.returncode, done.stdout.count("Start uWSGI with --lazy-apps")) == (0, 5), done.stderr


@pytest.mark.release
def test_a_lazy_client_delivers_at_the_exit_of_a_fork_without_hooks(program: Program, endpoint: str) -> None:
    done = program(f"""
bus = holdfast.connect_sync(A, lazy=True)
{BARE_FORK}
bus.create_topic("bare-fork")
for _ in range(900):
    bus.send("bare-fork", b"x")
""")
    assert (done.returncode, done.stderr) == (0, "")
    assert len(stored(endpoint, "bare-fork")) == 900


def test_a_process_pool_works_beside_an_open_client(program: Program) -> None:
    """A child reuses or unmaps the stacks of its parent's threads, and gRPC points into its poller's."""
    done = program(
        """
import gc, grpc, threading, time
async def main():
    statuses = []
    async with holdfast.connect(A) as bus:
        await bus.create_topic("beside")
        for _ in range(30):
            threading.Thread(target=threading.Event().wait, daemon=True).start()
        for _ in range(20):
            publishing = bus.publish("beside", b"x")
            await asyncio.sleep(0)
            child = os.fork()
            if not child:
                threading.Thread().start()
                gc.collect()
                time.sleep(0.1)
                os._exit(0)
            statuses.append((await asyncio.to_thread(os.waitpid, child, 0))[1])
            await publishing
    print(set(statuses))
asyncio.run(main())
""",
        GRPC_VERBOSITY="ERROR",
    )
    assert (done.stdout, done.stderr) == ("{0}\n", "")


@pytest.mark.parametrize("imports", ["holdfast.client, grpc", "grpc, holdfast.client"])
@pytest.mark.not_with_secure("the other library's channel has no certificate")
def test_forks_can_use_the_channel_of_another_library(program: Program, imports: str) -> None:
    done = program(f"""
import {imports}, signal
check = grpc.insecure_channel(A).unary_unary("/grpc.health.v1.Health/Check")
with holdfast.connect_sync(A) as bus:
    for _ in range(3):
        bus.status()
        if not os.fork():
            signal.alarm(30)
            check(b"", wait_for_ready=True)
            bus.status()
            os._exit(0)
        print(os.wait()[1])
""")
    assert done.stdout == "0\n0\n0\n", done.stderr


FORK_AND_CALL = """
import grpc, signal, threading, time
def fork():
    if not (child := os.fork()):
        signal.alarm(20)
        try:
            holdfast.connect_sync(A).status()
        except holdfast.HoldfastError as error:
            print(error, flush=True)
            os._exit(1)
        os._exit(0)
    return child
def status(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""


def test_a_fork_waits_for_a_busy_client(program: Program) -> None:
    done = program(f"""{FORK_AND_CALL}
bus = holdfast.connect_sync(A)
bus._loop.call(time.sleep, 2.5)
print(status(fork()))
""")
    assert (done.stdout, done.stderr) == ("0\n", "")


def test_a_stream_that_begins_during_a_fork_does_not_block_the_client(program: Program) -> None:
    done = program(f"""{FORK_AND_CALL}
from holdfast.client.process.forking import FORKS
bus = holdfast.connect_sync(A)
endpoint = bus._client._session.connection.any()
async def reconnect():
    call = endpoint.publish_stream()  # It keeps gRPC running until this task ends.
    began.set()
    while not FORKS.under_way or endpoint.connected:
        await asyncio.sleep(0)
    try:
        endpoint.publish_stream()
    except holdfast.errors.UnavailableError:
        print("refused", flush=True)
began = threading.Event()
asyncio.run_coroutine_threadsafe(reconnect(), bus._loop.loop)
began.wait()
print(status(fork()), bus.status().role)
""")
    assert (done.stdout, done.stderr) == ("refused\n0 leader\n", "")


@pytest.mark.not_with_secure("the other library's channel has no certificate")
def test_a_child_does_not_inherit_the_lock_of_a_shutdown(program: Program) -> None:
    """gRPC closes a socket after its poller has ended, and holds its lock until then."""
    done = program(f"""{FORK_AND_CALL}
import socket
from holdfast.client.process import poller
from holdfast.client.process.forking import FORKS
other = grpc.insecure_channel(A)
bus = holdfast.connect_sync(A)
def close_slowly(self, close=socket.socket.close):
    if threading.current_thread().name == "holdfast-client":
        time.sleep(0.1)
        time.sleep(0 if poller.is_running() else 0.5)
    close(self)
async def end_late():
    channel = bus._client._session.connection.any()._channels.channel()
    began.set()
    while not FORKS.under_way:
        await asyncio.sleep(0.001)
    await asyncio.sleep(0.2)
socket.socket.close = close_slowly
for _ in range(2):
    began = threading.Event()
    asyncio.run_coroutine_threadsafe(end_late(), bus._loop.loop)
    began.wait()
    print(status(fork()), flush=True)
""")
    assert done.stdout == "0\n0\n", done.stderr


@pytest.mark.skipif(sys.platform != "linux", reason="the threads of gRPC are found in /proc")
def test_a_fork_waits_for_a_shutdown_that_begins_after_the_poller_has_ended(program: Program) -> None:
    """A thread of the core can hold the last reference to gRPC. Here a completion queue stands for it."""
    done = program(f"""{FORK_AND_CALL}
from grpc._cython import cygrpc
from holdfast.client.process import grpc_core, poller
grpc_core._HIDDEN_USER_SECONDS = 20
bus = holdfast.connect_sync(A)
references, is_stopping = [cygrpc.CompletionQueue()], grpc_core.is_stopping
def release_late(*arguments):
    has_ended, answer = not poller.is_running(), is_stopping(*arguments)
    if has_ended and answer:
        references.clear()
    return answer
grpc_core.is_stopping = release_late
child = fork()
print(grpc_core._threads(), status(child))
""")
    assert (done.stdout, done.stderr) == ("set() 0\n", "")


def test_a_fork_waits_only_briefly_for_a_channel_that_is_frozen(program: Program) -> None:
    done = program("""
import gc, grpc
async def main():
    async with grpc.aio.insecure_channel(A):
        gc.freeze()
        with holdfast.connect_sync(A):
            if not os.fork():
                os._exit(0)
            print(os.wait()[1])
asyncio.run(main())
""")
    assert done.stdout == "0\n"
    assert "did not stop" not in done.stderr


def test_forks_in_the_middle_of_a_replay_and_of_publishing(program: Program) -> None:
    done = program(f"""{FORK_AND_CALL}
bus = holdfast.connect_sync(A)
bus.create_topic("amid")
bus.publish_many("amid", [os.urandom(100_000) for _ in range(200)])
records = iter(bus.replay("amid", follow=True))
next(records)
time.sleep(0.5)  # The replay fills its buffer, and is then suspended.
publisher = threading.Thread(target=lambda: [bus.publish("amid", b"x") for _ in range(100)])
publisher.start()
children = [fork() for _ in range(5)]
publisher.join()
print(set(map(status, children)), [next(records).offset for _ in range(299)] == list(range(1, 300)))
""")
    assert (done.stdout, done.stderr) == ("{0} True\n", "")


@pytest.mark.parametrize("client", ["None", "holdfast.connect_sync(A).close()", "holdfast.connect_sync(A)"])
def test_a_fork_does_not_wait_for_the_channel_of_another_library(program: Program, client: str) -> None:
    done = program(f"""
import gc, grpc, time, holdfast.client
async def main():
    async with grpc.aio.insecure_channel(A):
        bus = {client}
        sleeps, collections = [], []
        time.sleep, gc.collect = sleeps.append, lambda: collections.append(1)
        for _ in range(3):
            if not os.fork():
                os._exit(0)
        print(len(sleeps), len(collections))
asyncio.run(main())
""")
    assert done.stdout.split() == ["0", "0" if client == "None" else "1" if "close" in client else "3"]


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="the threads of gRPC are found in /proc")
@pytest.mark.parametrize("calling", [False, True])
def test_a_child_works_beside_the_channel_of_another_library(program: Program, calling) -> None:
    """gRPC skips some of its fork handlers during a call."""
    done = program(f"""{FORK_AND_CALL}
other = grpc.insecure_channel("127.0.0.1:1")
if {calling}:
    call = other.unary_unary("/a/b")
    for _ in range(2):
        threading.Thread(target=lambda: call(b"", wait_for_ready=True), daemon=True).start()
        time.sleep(0.3)
print(status(fork()), flush=True)
os._exit(0)
""")
    assert done.stdout.endswith("0\n"), done.stderr


def test_importing_holdfast_alone_leaves_grpcio_unchanged(program: Program) -> None:
    done = program("""
assert "grpc" not in sys.modules
from grpc._cython import cygrpc
before = dict(vars(cygrpc))
import holdfast.errors, holdfast.headers, holdfast.conditions
assert vars(cygrpc) == before
holdfast.connect
print([name for name, value in vars(cygrpc).items() if before.get(name) is not value])
""")
    assert (done.stdout, done.stderr) == ("['threading']\n", "")


@pytest.mark.parametrize("imports", ["from holdfast import Retry", ""], ids=["in time", "too late"])
def test_the_patch_covers_a_channel_that_is_older_than_the_first_client(program: Program, imports) -> None:
    """An ordinary poller crashes only some children, so the test looks for the warning of that poller."""
    done = program(f"""{imports}
import grpc
async def main():
    async with grpc.aio.insecure_channel(A), holdfast.connect(A):
        if not os.fork():
            os._exit(0)
        os.wait()
asyncio.run(main())
""")
    assert done.returncode == 0, done.stderr
    assert ("may crash the child" in done.stderr) == (not imports)


@pytest.mark.parametrize("switch", ["1", "0"])
def test_the_patch_is_checked_unless_it_is_switched_off(program: Program, switch: str) -> None:
    done = program(
        """
import threading
from grpc._cython import cygrpc
from holdfast.client.process import poller
print(cygrpc.threading is threading)
poller._POLL = "renamed"
holdfast.connect_sync(A).close()
holdfast.connect_sync(A).close()
""",
        HOLDFAST_CLIENT_PATCH_GRPC=switch,
    )
    assert (done.returncode, done.stdout) == (0, f"{switch == '0'}\n")
    assert done.stderr.count("ignores Holdfast's patch") == int(switch)


@pytest.mark.parametrize(
    ("words", "verbosity"),
    [("run app:bus", "None"), ("--context prod run app:bus", "None"), ("schedule run nightly", "NONE")],
)
def test_a_worker_keeps_the_logs_of_grpc(program: Program, words: str, verbosity: str) -> None:
    done = program(f"""
import holdfast.cli, types
os.environ.pop("GRPC_VERBOSITY", None)
sys.modules["holdfast.cli.run"] = types.SimpleNamespace(run=lambda _: print(os.environ.get("GRPC_VERBOSITY")))
sys.argv[1:] = {words.split()}
holdfast.cli.main()
""")
    assert done.stdout == f"{verbosity}\n"


def test_a_call_under_a_frozen_clock_names_the_clock(program: Program) -> None:
    done = program("""
import time
with holdfast.connect_sync(A) as bus:
    sys.modules["freezegun"], time.time = sys, lambda: 1e9
    bus.publish("frozen", b"x")
""")
    assert "the clock is frozen" in done.stderr.splitlines()[-1]


# -- gevent -----------------------------------------------------------------------------


@pytest.mark.parametrize("preload", [True, False])
def test_greenlets_publish_side_by_side(program: Program, endpoint: str, preload: bool) -> None:
    steps = ["from gevent import monkey; monkey.patch_all()", "bus = holdfast.connect_sync(A, lazy=True)"]
    topic = f"green-{preload}"
    done = program(
        "\n".join(steps[::-1] if preload else steps)
        + f"""
import gevent
def publish():
    bus.create_topic("{topic}", if_not_exists=True)
    bus.publish("{topic}", b"x")
    assert asyncio._get_running_loop() is None
gevent.joinall([gevent.spawn(publish) for _ in range(50)], raise_error=True)
# The replay ends only if another greenlet can publish while it waits.
gevent.spawn(bus.publish, "{topic}", b"y")
assert b"y" in (record.value for record in bus.replay("{topic}", follow=True))
if not (child := os.fork()):
    bus.publish("{topic}", b"child")
    os._exit(0)
os.waitpid(child, 0)
bus.send("{topic}", b"z")
"""
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert stored(endpoint, topic) == [b"child", *[b"x"] * 50, b"y", b"z"]


# -- a client for each call -------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["threaded", "asyncio.run"])
def test_a_client_for_each_call_leaves_nothing_behind(program: Program, kind: str) -> None:
    """Not even garbage: gRPC would see the event loops of all clients so far, and keep them."""
    done = program(f"""
import gc, threading
from holdfast.client.process import poller
async def publish():
    async with holdfast.connect(A) as bus:
        await bus.create_topic("each", if_not_exists=True)
        await bus.publish("each", b"x")
def call():
    if "{kind}" == "asyncio.run":
        asyncio.run(publish())
    else:
        with holdfast.connect_sync(A) as bus:
            bus.create_topic("each", if_not_exists=True)
            bus.publish("each", b"x")
gc.disable()
for _ in range(20):
    call()
    poller._Poller.latest.join(30)  # It ends a moment later.
    assert not poller.is_running()
    assert threading.active_count() == 1, threading.enumerate()
""")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.release
@pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallinfo2"), reason="glibc counts the native memory")
def test_cancelled_calls_leak_no_native_memory(program: Program) -> None:
    done = program("""
import ctypes, gc
from holdfast.rpc.process.malloc import _Mallinfo2
mallinfo = ctypes.CDLL(None).mallinfo2
mallinfo.restype = _Mallinfo2
async def used_after(bus, calls):
    for _ in range(calls // 10):
        waiting = [asyncio.create_task(bus.receive("cancelled", wait=20)) for _ in range(10)]
        await bus.topic("cancelled")
        assert all(task.cancel() for task in waiting)
        await asyncio.wait(waiting)
    gc.collect()
    return mallinfo().uordblks
async def main():
    async with holdfast.connect(A) as bus:
        await bus.create_topic("cancelled")
        definition = holdfast.GroupDefinition(topics=["cancelled"], ordering="none")
        await bus.receive("cancelled", wait=0, definition=definition)
        used = [await used_after(bus, 300) for _ in range(6)]
    # The median ignores the steps in which gRPC starts a thread or enlarges a buffer.
    print(sorted(after - before for before, after in zip(used, used[1:]))[2] // 300)
asyncio.run(main())
""")
    assert (done.returncode, done.stderr) == (0, "")
    assert int(done.stdout) < 500


def test_without_fork_handlers_the_poller_needs_no_call_into_libc(program: Program, monkeypatch) -> None:
    monkeypatch.setenv("GRPC_ENABLE_FORK_SUPPORT", "0")
    done = program("""
from holdfast.client.process import poller
del poller.ctypes
holdfast.connect_sync(A).close()
""")
    assert (done.returncode, done.stderr) == (0, "")


def test_short_event_loops_beside_a_synchronous_client_log_nothing(program: Program) -> None:
    done = program("""
async def publish():
    async with holdfast.connect(A) as bus:
        await bus.publish("short", b"x")
with holdfast.connect_sync(A) as bus:
    bus.create_topic("short")
    for _ in range(50):
        asyncio.run(publish())
""")
    assert (done.returncode, done.stderr) == (0, "")
