"""`holdfast run --workers`: restarts, signals and probes of several processes."""

import asyncio
import faulthandler
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import httpx
import pytest

import holdfast
from holdfast.cli.run import run
from holdfast.integrations.running import supervisor
from holdfast.integrations.running.command import prepare_output
from holdfast.integrations.running.start import WorkerStart
from holdfast.testing import embedded_broker
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

APP = """
import logging, os, subprocess, time, holdfast
bus = holdfast.{connect}({address!r})

@bus.subscriber("jobs", group="work", timeout=300)
def work(job: str):
    child = subprocess.Popen(["sleep", "300"])
    logging.info("%s began in %d with child %d", job, os.getpid(), child.pid)
    while not os.path.exists(job):
        time.sleep(0.02)
    logging.info("%s ended", job)
"""


def runs(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


@asynccontextmanager
async def supervised(folder, program, *prefix, options=("--workers", "2")):
    """Yield a supervisor of two workers, and a function that waits for matches in its log."""
    (folder / "app.py").write_text(program)
    log = folder / "log"

    async def logged(pattern, times=1):
        return await eventually(
            lambda: re.findall(pattern, log.read_text()), lambda all: len(all) >= times, explain=log.read_text
        )

    with log.open("w") as output:
        command = [*prefix, sys.executable, "-m", "holdfast.cli", "run", "app:bus", *options]
        process = await asyncio.create_subprocess_exec(
            *command, "--health", "127.0.0.1:0", cwd=folder, stderr=output
        )
    try:
        yield process, logged
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@pytest.fixture
async def address():
    async with embedded_broker() as address, holdfast.connect(address) as bus:
        await bus.create_topic("jobs")
        await bus.publish("jobs", "first")
        yield address


HANGING = """
import logging, threading, holdfast
from concurrent.futures import ThreadPoolExecutor
bus = holdfast.{connect}({address!r})

@bus.subscriber("jobs", group="work", timeout=1, concurrency=2)
def work(job: str, record: holdfast.Record):
    logging.info("%s began attempt %d", job, record.attempt)
    if record.attempt == 1:
        ThreadPoolExecutor().submit(threading.Event().wait).result()  # This also blocks the exit.
"""


HANGING_IN_A_THREAD = """
import asyncio, logging, threading, holdfast
bus = holdfast.{connect}({address!r})

@bus.subscriber("jobs", group="work", timeout=1, concurrency=2)
async def work(job: str, record: holdfast.Record):
    logging.info("%s began attempt %d", job, record.attempt)
    if record.attempt == 1:
        await asyncio.to_thread(threading.Event().wait)
"""


@pytest.mark.parametrize(
    ("hanging", "connect", "workers"),
    [(HANGING, "connect", "1"), (HANGING, "connect_sync", "2"), (HANGING_IN_A_THREAD, "connect_sync", "1")],
    ids=["connect-1", "connect_sync-2", "to_thread"],
)
async def test_a_process_whose_thread_holds_a_key_for_too_long_is_replaced(
    tmp_path, address, hanging, connect, workers
):
    program, options = (
        hanging.format(connect=connect, address=address),
        ("--workers", workers, "--grace", "0.1"),
    )
    async with supervised(tmp_path, program, options=options) as (process, logged):
        await logged(r"(?s)twice its timeout.*a new process replaces it.*first began attempt 2")
        await logged(r"starting app:bus in process", int(workers) + 1)
        process.terminate()
        await process.wait()


async def test_a_signal_cancels_the_replacement(tmp_path, address):
    program = HANGING.format(connect="connect", address=address)
    program = program.replace(
        "ThreadPoolExecutor().submit(threading.Event().wait).result()", "threading.Event().wait()"
    )
    async with supervised(tmp_path, program, options=("--grace", "300")) as (process, logged):
        await logged("a new process replaces it")
        process.terminate()
        await logged("received SIGTERM")
        process.terminate()
        assert await process.wait() == 0
        assert len(await logged("starting app:bus")) == 1


async def test_a_killed_worker_is_replaced_and_a_signal_to_all_processes_counts_once(tmp_path, address):
    async def ready():
        return (await http.get(f"http://127.0.0.1:{port}/readyz")).text

    program = APP.format(connect="connect_sync", address=address)
    async with supervised(tmp_path, program) as (process, logged), httpx.AsyncClient(trust_env=False) as http:
        [port] = await logged(r"on port (\d+)")
        await eventually(ready, "ok\n".__eq__)
        [(worker, child)] = await logged(r"first began in (\d+) with child (\d+)")
        os.kill(int(worker), signal.SIGKILL)
        await logged(f"ERROR .* process {worker} was killed by signal 9; restarting it in 0.5 s")
        await eventually(lambda: not runs(child))
        workers = await logged(r"starting app:bus in process (\d+)", 3)
        await eventually(ready, "ok\n".__eq__)
        _, (busy, child) = await logged(r"first began in (\d+) with child (\d+)", 2)

        # systemd signals every process of a service.
        process.terminate()
        os.kill(int(busy), signal.SIGTERM)
        await logged("stopping when what runs has ended")
        await eventually(lambda: [pid for pid in workers if runs(pid)] == [busy])
        assert await ready() == "stopping\n"
        (tmp_path / "first").touch()
        assert await process.wait() == 0
        await logged("first ended")
        await eventually(lambda: not runs(child))


def test_a_repeated_request_cancels_the_calls_only_once():
    with WorkerStart(None) as start:
        start.bus = Mock()
        start._cancel()
        start._cancel()
    start.bus._abort.assert_called_once_with()


CLOSING = """
from contextlib import asynccontextmanager

@asynccontextmanager
async def lifespan(bus):
    yield
    logging.info("closing")
    while not os.path.exists("closed"):
        time.sleep(0.02)

bus.lifespan = lifespan
"""


@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_second_signal_cancels_the_calls_and_only_a_third_ends_a_lifespan(
    tmp_path, address, is_killed
):
    program = APP.format(connect="connect", address=address) + CLOSING
    async with supervised(tmp_path, program) as (process, logged):
        await logged("first began")
        await logged("the worker is working", 2)
        process.send_signal(signal.SIGINT)
        await logged("stopping when what runs has ended")
        await logged("closing")
        process.send_signal(signal.SIGINT)
        await logged("closing", 2)
        if is_killed:
            process.send_signal(signal.SIGINT)
            await logged("was killed by signal 9", 2)
        else:
            (tmp_path / "closed").touch()
            await logged("holdfast.run.* stopped", 2)
        assert await process.wait() == is_killed
        assert len(await logged("calls cancelled and given back: 1")) == 1


async def test_no_process_outlives_a_killed_supervisor_even_while_it_holds_the_gil(tmp_path):
    program = """
import ctypes, logging, os, signal, subprocess
signal.signal(signal.SIGUSR1, lambda *_: logging.warning("got SIGUSR1"))
logging.warning("pids %d %d", os.getpid(), subprocess.Popen(["sleep", "300"]).pid)
while True:
    ctypes.PyDLL(None).sleep(1)
"""
    async with supervised(tmp_path, program) as (process, logged):
        pids = [pid for pair in await logged(r"pids (\d+) (\d+)", 2) for pid in pair]
        process.send_signal(signal.SIGUSR1)
        await logged("got SIGUSR1", 2)
        assert all(map(runs, pids))
        process.kill()
        await eventually(lambda: not any(map(runs, pids)))


async def test_a_program_that_cannot_be_imported_ends_the_supervisor(tmp_path):
    async with supervised(tmp_path, "import a_missing_library") as (process, logged):
        await logged("a_missing_library")
        assert await process.wait() == 2


#: This prefix runs the supervisor without its pauses before restarts.
HURRIED = (
    sys.executable,
    "-c",
    "import sys; from holdfast.cli.run import run; from holdfast.integrations.running import supervisor\n"
    "supervisor._LONGEST_PAUSE = supervisor._FIRST_PAUSE = 0.01; supervisor._FAILED_STARTS = 2\n"
    "sys.exit(run(sys.argv[4:]))",
)
STARTS = """
import contextlib, logging, os, holdfast
number = os.environ["HOLDFAST_WORKER_NUMBER"]

@contextlib.contextmanager
def lifespan(bus):
    logging.info("number %s opens", number)
    {opening}
    yield

bus = holdfast.connect_sync({address!r}, lifespan=lifespan)

@bus.subscriber("jobs", group=f"work{{os.getpid()}}")
def work(job: str):
    os._exit(1)
"""


CRASHES = """
import ctypes, resource, holdfast
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
bus = holdfast.{connect}({address!r})

@bus.subscriber("jobs", group="work")
def parse(job: str):
    ctypes.string_at(0)
"""


@pytest.mark.parametrize("connect", ["connect_sync", pytest.param("connect", marks=pytest.mark.release)])
async def test_a_record_that_crashes_its_workers_leaves_stacks_and_no_longer_pause(
    tmp_path, address, connect
):
    async with supervised(tmp_path, CRASHES.format(connect=connect, address=address)) as (_, logged):
        # After three crashes, one of the two processes has crashed twice.
        assert set(await logged(r"signal 11; restarting it in (\S+) s", 3)) == {"0.5"}
        await logged(r'app.py", line \d+ in parse', 3)


NATIVE_HANDLERS = """
import ctypes, faulthandler, signal
from holdfast.integrations.running.command import prepare_output

libc = ctypes.CDLL(None)
libc.signal.argtypes = ctypes.c_int, ctypes.c_void_p
for number in signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT:
    libc.signal(number, ctypes.cast(libc.getpid, ctypes.c_void_p))  # This handler does nothing.
    prepare_output()
    signal.raise_signal(number)
    libc.signal(number, None)
prepare_output()
print(faulthandler.is_enabled())
"""


def test_a_runtime_keeps_its_handler_of_a_fatal_signal():
    done = subprocess.run([sys.executable, "-c", NATIVE_HANDLERS], capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("True\n", "")


def test_a_program_keeps_its_own_faulthandler(monkeypatch):
    assert faulthandler.is_enabled()  # pytest has enabled it.
    monkeypatch.setattr(faulthandler, "enable", Mock())
    prepare_output()
    faulthandler.enable.assert_not_called()


async def test_the_command_ends_if_no_process_can_start(tmp_path, address):
    program = STARTS.format(address=address, opening="raise OSError('the port is taken')")
    async with supervised(tmp_path, program, *HURRIED) as (process, logged):
        await logged("ERROR .* giving up: every process has ended 2 times without finishing its start")
        assert await process.wait() == 1
        numbers = await logged(r"number (\d+) opens")
        assert set(numbers) == {"1", "2"}
        assert min(map(numbers.count, "12")) >= 2


@pytest.mark.release
@pytest.mark.parametrize(
    "opening",
    ["assert number == '1'", "raise holdfast.errors.UnavailableError('no leader')"],
    ids=["one process starts and dies of its first record", "the brokers fail the lifespan"],
)
async def test_sound_starts_keep_the_command_running(tmp_path, address, opening):
    program = STARTS.format(address=address, opening=opening)
    async with supervised(tmp_path, program, *HURRIED) as (process, logged):
        await logged("number 1 opens", 3)
        await logged("number 2 opens", 3)
        assert "giving up" not in (tmp_path / "log").read_text()
        assert process.returncode is None


async def test_a_child_in_a_session_of_its_own_outlives_its_worker_and_process_1_reaps_it(tmp_path):
    def children_of(pid):
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

    container = ["unshare", "--map-root-user", "--pid", "--kill-child"]
    if not shutil.which("unshare") or await asyncio.to_thread(subprocess.call, [*container, "true"]):
        pytest.skip("needs a namespace for process ids")
    program = """
import logging, os, signal, subprocess
if os.environ["HOLDFAST_WORKER_NUMBER"] == "1" and not os.path.exists("once"):
    open("once", "w").close()
    subprocess.Popen(["sleep", "300"])
    subprocess.Popen(["sleep", "301"], start_new_session=True)
    os._exit(7)
logging.warning("imported")
signal.pause()
"""
    async with supervised(tmp_path, program, *container) as (process, logged):
        await logged("ended with status 7")
        await logged("imported", 2)
        [first] = children_of(process.pid)
        children = await eventually(lambda: children_of(first), lambda all: len(all) == 3)
        [orphan] = [pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "sleep\n"]
        assert "301" in Path(f"/proc/{orphan}/cmdline").read_text()
        os.kill(int(orphan), signal.SIGKILL)
        await eventually(lambda: orphan not in children_of(first))


@pytest.mark.quick
@pytest.mark.parametrize("code", [1, 2])  # Status 2 means a wrong program only during the start.
def test_the_pause_doubles_up_to_its_bound_and_is_reset_by_a_long_run(monkeypatch, caplog, code):
    clock = SimpleNamespace(monotonic=lambda: now)
    ended = SimpleNamespace(pid=7, poll=lambda: code, wait=lambda: code)
    monkeypatch.setattr(supervisor, "time", clock)
    monkeypatch.setattr(supervisor, "sys", SimpleNamespace(executable="", orig_argv=[], platform=""))
    monkeypatch.setattr(supervisor.subprocess, "Popen", lambda *_, **__: ended)
    monkeypatch.setattr(supervisor.os, "killpg", lambda *_: None)
    now, pauses = 0.0, []
    keep_running, process = supervisor.Supervisor(1, 0)._keep_running, supervisor._Process(1)
    process.status = holdfast.WorkerStatus(holdfast.WorkerState.WORKING)
    for lifetime in [1] * 8 + [31]:
        now += lifetime
        assert keep_running(process) is keep_running(process) is process
        assert str(process.status).startswith(f"waiting: ended with status {code}")
        pauses.append(process.restart_at - now)
        now = process.restart_at
        process = keep_running(process)
    now += 1
    process.answered = now - 31
    process.ask(b"?")
    process.ask(b"?")
    assert caplog.text.count("process 7 is stuck: it has not answered for 30 s") == 1
    process.close()
    assert pauses == [0.5, 1, 2, 4, 8, 16, 30, 30, 0.5]
    assert process.status.state is holdfast.WorkerState.STUCK


@pytest.mark.parametrize(
    ("step", "pause", "failed_starts"), [(supervisor.SOUND_START, 16, 0), (supervisor.FIRST_RECORD, 0.5, 4)]
)
def test_a_record_resets_only_the_pause_and_a_sound_start_only_the_count(
    monkeypatch, step, pause, failed_starts
):
    def report_and_end(_command, env, **_):
        os.write(int(env[supervisor._START_PIPE]), step)
        return SimpleNamespace(pid=7, poll=lambda: 1, wait=lambda: 1)

    monkeypatch.setattr(supervisor, "sys", SimpleNamespace(executable="", orig_argv=[], platform=""))
    monkeypatch.setattr(supervisor.subprocess, "Popen", report_and_end)
    monkeypatch.setattr(supervisor.os, "killpg", lambda *_: None)
    process = supervisor.Supervisor(1, 0)._keep_running(supervisor._Process(1, pause=8, failed_starts=3))
    assert (process.pause, process.failed_starts) == (pause, failed_starts)


@pytest.mark.parametrize("options", [["--workers", "0"], ["--workers", "2", "--reload"]])
def test_wrong_options_are_refused(options, capsys):
    assert run(["run", "app:bus", *options]) != 0
    assert "--workers" in capsys.readouterr().err
