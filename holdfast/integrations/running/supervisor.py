"""Runs a worker in several processes, and restarts a process that ends.

Each process runs the supervisor's own command line again, so it inherits no threads and no connections. It
leads a session of its own: a terminal's Ctrl-C reaches only the supervisor, and one signal ends the process
with all the children in its process group.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache

from holdfast.common.backoff import doubled
from holdfast.common.worker_states import WorkerState, WorkerStatus

logger = logging.getLogger("holdfast.run")

#: This variable gives a supervised process the file descriptor of its channel to the supervisor.
CHANNEL = "HOLDFAST_SUPERVISOR_FD"
#: This variable tells a supervised process its number, from 1. A restarted process keeps the number.
NUMBER = "HOLDFAST_WORKER_NUMBER"
#: This variable names the file descriptor on which a supervised process reports how far it has come.
_START_PIPE = "HOLDFAST_SUPERVISOR_START_FD"
#: A start is sound if the worker has become ready, or if it had to wait for the brokers.
SOUND_START = b"."
FIRST_RECORD = b"r"
#: The supervisor sends one of these requests, and the process answers each with its status.
_REPORT, _STOP, _CANCEL = b"?", b"!", b"x"
_POLL_SECONDS = 0.1
#: A process that does not answer for this long is stuck.
_SILENT_SECONDS = 30.0
#: The pause before a restart doubles between these bounds. It is reset once a process has received a record,
#: or has run for longer than the upper bound. The leader needs several crashes to find a record that kills
#: its worker, and all other records would wait through the pauses between them.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.5, 30.0
#: The command ends once this many starts in a row have failed in every process.
_FAILED_STARTS = 5
#: After the grace, a process has this many seconds to end before it is killed.
_CLOSING_SECONDS = 60.0
#: A command ends with this status if it cannot load the program.
_USAGE = 2
_PASSED_ON: tuple[signal.Signals, ...] = ()
# Windows lacks these signals. It cannot use --workers, but it still imports this module.
if sys.platform != "win32":
    _PASSED_ON = (signal.SIGUSR1, signal.SIGUSR2)


def _kill_group(leader: int) -> None:
    if sys.platform != "win32":
        os.killpg(leader, signal.SIGKILL)


def answer_supervisor(
    channel: int, status: Callable[[], WorkerStatus], stop: Callable[[], object], cancel: Callable[[], object]
) -> None:
    """Answer the supervisor's requests on a thread, and kill this process when the supervisor is gone."""

    def answer() -> None:
        with socket.socket(fileno=channel) as stream, suppress(ConnectionError):
            while request := stream.recv(1):
                if request != _REPORT:
                    stop()
                if request == _CANCEL:
                    cancel()
                now = status()
                stream.sendall(f"{now.state.name} {now.reason:.500}".encode(errors="replace"))
        _kill_group(0)

    threading.Thread(target=answer, name="holdfast-supervised", daemon=True).start()


def start_reporter() -> Callable[[bytes], None]:
    """Return a function that reports ``SOUND_START`` or ``FIRST_RECORD`` to the supervisor, once each."""
    pipe = os.environ.pop(_START_PIPE, None)

    @cache
    def report(step: bytes) -> None:
        if pipe is not None:
            with suppress(BrokenPipeError):  # The supervisor is gone, so this process is about to be killed.
                os.write(int(pipe), step)

    return report


class _Process:
    """Starts one worker process, and keeps its latest status."""

    def __init__(self, number: int, pause: float = 0.0, failed_starts: int = 0) -> None:
        self.number = number
        #: The pause that preceded this start.
        self.pause = pause
        #: The number of starts that have failed since the last sound one.
        self.failed_starts = failed_starts
        self.is_sound = False
        self.has_received = False
        self.is_silent = False
        self.started = time.monotonic()
        self.status = WorkerStatus(WorkerState.STARTING)
        #: The time of the latest answer. A process answers only after it has imported the program.
        self.answered = math.inf
        #: The time of the restart, once the process has ended.
        self.restart_at = math.inf
        self._channel, channel = socket.socketpair()
        lifeline, self._lifeline = os.pipe()
        self._start_pipe, start_pipe = os.pipe()
        if sys.platform != "win32":
            os.set_blocking(self._start_pipe, False)
        self._channel.sendall(_REPORT)
        self._channel.setblocking(False)
        variables = {CHANNEL: str(channel.fileno()), NUMBER: str(number), _START_PIPE: str(start_pipe)}
        with channel, open(lifeline, "rb"), open(start_pipe, "wb"):
            self.popen = subprocess.Popen(
                [sys.executable, *sys.orig_argv[1:]],
                env={**os.environ, **variables},
                pass_fds=(channel.fileno(), lifeline, start_pipe),
                start_new_session=True,
            )
            if sys.platform == "linux":
                import fcntl  # noqa: PLC0415  (Windows lacks it.)

                # The kernel kills the process group when the supervisor's end of this pipe closes. Unlike the
                # thread of `answer_supervisor`, this also works during an import, and while C code holds the
                # GIL.
                fcntl.fcntl(lifeline, fcntl.F_SETOWN, -self.popen.pid)
                fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

    def ask(self, request: bytes) -> None:
        """Read the answer to the previous request, and if it has come, send the next request."""
        with suppress(BlockingIOError, ConnectionError):
            if answer := self._channel.recv(4096):
                state, _, reason = answer.decode().partition(" ")
                self.status, self.answered = WorkerStatus(WorkerState[state], reason), time.monotonic()
                self._channel.sendall(request)
        was_silent, self.is_silent = self.is_silent, time.monotonic() - self.answered > _SILENT_SECONDS
        if self.is_silent:
            self.status = WorkerStatus(WorkerState.STUCK, "it does not answer the supervisor")
            if not was_silent:
                text = "process %d is stuck: it has not answered for %g s; if you kill it, it is restarted"
                logger.error(text, self.popen.pid, _SILENT_SECONDS)
        elif was_silent:
            logger.info("process %d answers again", self.popen.pid)

    def check_start(self) -> None:
        """Read what the process has reported, and forget the failed starts after a sound one."""
        with suppress(BlockingIOError):
            steps = os.read(self._start_pipe, 64)
            self.has_received |= FIRST_RECORD in steps
            if SOUND_START in steps:
                self.is_sound, self.failed_starts = True, 0

    def close(self) -> None:
        """Kill whatever is left of the process and its process group."""
        if self._channel.fileno() >= 0:
            # On macOS, killing a process group that has only zombies raises PermissionError.
            with suppress(ProcessLookupError, PermissionError):
                _kill_group(self.popen.pid)
            self.popen.wait()
            self._channel.close()
            os.close(self._lifeline)
            os.close(self._start_pipe)


class Supervisor:
    """Keeps a number of worker processes running until Ctrl-C or SIGTERM, or until none of them can start."""

    def __init__(self, count: int, grace: float) -> None:
        self._count, self._grace = count, grace
        self._processes: list[_Process] = []
        self._kill_at = math.inf
        #: The request that a stopping process gets.
        self._request = _STOP

    def status(self) -> WorkerStatus:
        """Return the status of the process that is furthest from working. Any thread may ask."""
        statuses = {each.status: each.popen.pid for each in list(self._processes)}
        if not statuses:
            return WorkerStatus(WorkerState.STARTING)
        worst = max(statuses, key=lambda status: list(WorkerState).index(status.state))
        return worst._replace(reason=worst.reason and f"process {statuses[worst]}: {worst.reason}")

    def run(self) -> int:
        """Run the processes until all have stopped, and return the exit status."""
        with ExitStack() as undo:
            for number in (signal.SIGINT, signal.SIGTERM):
                undo.callback(signal.signal, number, signal.signal(number, self._stop))
            for number in _PASSED_ON:
                undo.callback(signal.signal, number, signal.signal(number, self._pass_on))
            undo.callback(self._close_all)
            self._processes.extend(_Process(number + 1) for number in range(self._count))
            while self._kill_at == math.inf:
                self._processes = [self._keep_running(each) for each in self._processes]
                if all(each.failed_starts >= _FAILED_STARTS for each in self._processes):
                    text = "giving up: every process has ended %d times without finishing its start"
                    logger.error(text, _FAILED_STARTS)
                    self._stop()
                    return self._wait_for_all() or 1
                self._end_round()
            return self._wait_for_all()

    def _end_round(self) -> None:
        """Wait until the next round. As process 1 of a container, first reap the orphans that have ended."""
        if sys.platform == "linux" and os.getpid() == 1:
            own = {each.popen.pid: each.popen for each in self._processes if each.popen.returncode is None}
            with suppress(ChildProcessError):
                # WNOWAIT only looks, because `Popen` must collect the status of a worker itself.
                while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
                    if popen := own.pop(ended.si_pid, None):
                        popen.poll()
                    else:
                        os.waitpid(ended.si_pid, 0)
        time.sleep(_POLL_SECONDS)

    def _close_all(self) -> None:
        for process in self._processes:
            process.close()

    def _keep_running(self, process: _Process) -> _Process:
        """Return the process, or its successor once the pause after its end is over."""
        now, code = time.monotonic(), process.popen.poll()
        if now >= process.restart_at:
            return _Process(process.number, process.pause, process.failed_starts)
        if process.restart_at < math.inf:
            return process
        process.check_start()
        if code is None:
            process.ask(_REPORT)
        elif code == _USAGE and not process.pause and process.status.state is WorkerState.STARTING:
            self._stop()  # No restart can correct the command line or the program.
        else:
            process.close()
            if not process.is_sound:
                process.failed_starts += 1
            has_worked = process.has_received or now - process.started > _LONGEST_PAUSE
            pause = 0.0 if has_worked else process.pause
            process.pause = doubled(pause, _LONGEST_PAUSE, shortest=_FIRST_PAUSE)
            process.restart_at = now + process.pause
            reason = f"{_describe_end(code)}; restarting it in {process.pause:g} s"
            process.status = WorkerStatus(WorkerState.WAITING, reason)
            logger.log(logging.ERROR if code else logging.INFO, "process %d %s", process.popen.pid, reason)
        return process

    def _wait_for_all(self) -> int:
        """Stop the processes, and return the first status of a failure, or 0."""
        failure, running = 0, [each for each in self._processes if each.restart_at == math.inf]
        logger.info(
            "stopping %d processes; a second signal cancels their calls, and a third kills them", len(running)
        )
        for process in running:
            if process.answered == math.inf:
                process.popen.terminate()
        while running:
            for process in list(running):
                if process.answered < math.inf:
                    # Do not signal: systemd may have done so, and a second signal cancels running handlers.
                    process.ask(self._request)
                process.status = WorkerStatus(WorkerState.STOPPING)
                if time.monotonic() >= self._kill_at:
                    process.close()
                if (code := process.popen.poll()) is not None:
                    running.remove(process)
                    if code and (process.answered < math.inf or code == _USAGE):
                        logger.error("process %d %s", process.popen.pid, _describe_end(code))
                        failure = failure or max(code, 1)
            self._end_round()
        return failure

    def _stop(self, number: int = 0, _: object = None) -> None:
        if self._kill_at == math.inf:
            self._kill_at = time.monotonic() + self._grace + _CLOSING_SECONDS
        elif number and self._request == _STOP:
            self._request = _CANCEL
        elif number:
            self._kill_at = time.monotonic()

    def _pass_on(self, number: int, _: object = None) -> None:
        for process in self._processes:
            process.popen.send_signal(number)


def _describe_end(code: int) -> str:
    return f"was killed by signal {-code}" if code < 0 else f"ended with status {code}"
