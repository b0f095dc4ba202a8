"""Starts ``python -m holdfast.cli`` as a fork of a process that has already imported it.

Imports take a second of processor time for each broker, and half a second for each command. The fork becomes
a child of the test's process, so ``subprocess.Popen`` signals it and waits for it as for any other child.
Whatever a fork cannot reproduce gets a true start, and so does a test that is marked ``true_starts``.
"""

import ctypes
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

_ROOT = Path(__file__).resolve().parents[2]
_BROKER_MODULES = ("holdfast.rpc.process.main",)
_COMMAND_MODULES = ("holdfast.client.client",)
#: A fork reproduces only these values of the remaining arguments of ``Popen``.
_PLAIN = {
    "executable": None, "preexec_fn": None, "close_fds": True, "pass_fds": (), "shell": False,
    "restore_signals": True, "gid": None, "gids": None, "uid": None, "umask": -1, "process_group": -1,
}  # fmt: skip
#: A longer command line might not fit into one request.
_MAX_CHARACTERS = 8192
_MAX_SERVERS = 10
_PR_SET_CHILD_SUBREAPER = 36
_true_start = subprocess.Popen._execute_child


def may_differ(variable):
    """Tell whether a fork can get its own value of a variable, because no import reads it."""
    return variable.startswith(("HOLDFAST_", "PYTEST_")) and variable != "HOLDFAST_CLIENT_PATCH_GRPC"


class Server:
    """Controls one process of ``fork_server.py``."""

    def __init__(self, options, modules, environment):
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, *options, "-m", "tests.support.fork_server", str(theirs.fileno()), *modules],
                cwd=_ROOT,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )

    def fork(self, request, streams):
        """Return the ID of a new child of this process."""
        reading, writing = os.pipe()
        with open(reading, "rb") as answer, _adopting_orphans():
            try:
                socket.send_fds(self._requests, [json.dumps(request).encode()], [*streams, writing])
            finally:
                os.close(writing)
            # The pipe ends when the child is ready, and the server has seen the child's first parent exit.
            pid = answer.read()
        assert pid, "the fork server has failed; `pytest --true-starts` runs without it"
        return int(pid)

    def close(self):
        self._requests.close()
        self._process.wait()


class ForkedStarts:
    """Decides how each process starts, and keeps the servers."""

    def __init__(self):
        self._wanted = True
        self._python = _of_python(os.environ)
        self._servers = {}
        self._lock = threading.Lock()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._wanted = item.get_closest_marker("true_starts") is None

    def start(self, popen, *arguments):
        """Stand in for ``Popen._execute_child``, which gets the descriptors that ``Popen`` has prepared."""
        given = inspect.signature(_true_start).bind(popen, *arguments).arguments
        environment = os.environ if given["env"] is None else given["env"]
        folder = Path(given["cwd"] or ".")
        command = _command(given["args"])
        if not (command and self._wanted and self._can_fork(given, environment, folder)):
            return _true_start(popen, *arguments)
        options, words = command
        request = {
            "arguments": words,
            "folder": str(folder.resolve()),
            "variables": {name: str(environment[name]) for name in environment if may_differ(name)},
            "new_session": given["start_new_session"],
        }
        ends = given["p2cread"], given["c2pwrite"], given["errwrite"]
        with self._lock:
            server = self._server(options, words, environment)
            popen.pid = server.fork(request, [own if end == -1 else end for own, end in enumerate(ends)])
        popen._child_created = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        return popen._close_pipe_fds(*(given[name] for name in pipes))

    def _can_fork(self, given, environment, folder):
        return (
            all(given[name] == value for name, value in _PLAIN.items())
            # The variables of a released commit differ, for example.
            and _shared(environment) == _shared(os.environ)
            and _of_python(environment) == self._python
            and folder.is_dir()
            # `python -m` prefers a package in the current folder.
            and (folder.resolve() == _ROOT or not (folder / "holdfast").exists())
        )

    def _server(self, options, words, environment):
        is_broker = words[:1] == ["serve"]
        # Forks share the seed of their hashes. The brokers of a cluster must not, or a replicated rule that
        # depends on the order of a set would go unnoticed.
        node = is_broker and environment.get("HOLDFAST_NODE_ID", "n1")
        # Tests and libraries change what a child inherits, and a fork inherits it from its server.
        shared = _shared(environment)
        key = options, node, frozenset(shared.items()), _inherited()
        modules = _BROKER_MODULES if is_broker else _COMMAND_MODULES
        self._servers[key] = self._servers.pop(key, None) or Server(options, modules, shared)
        if len(self._servers) > _MAX_SERVERS:
            self._servers.pop(next(iter(self._servers))).close()  # This one was unused for the longest time.
        return self._servers[key]

    def close(self):
        for server in self._servers.values():
            server.close()


def _command(arguments):
    """Return the interpreter's options and the command's words, or None if this is no command to fork."""
    match arguments:
        case [sys.executable, "-m", "holdfast.cli", *words]:
            options = ()
        case [sys.executable, "-W", action, "-m", "holdfast.cli", *words]:
            options = ("-W", action)
        case _:
            return None
    words = [os.fsdecode(word) for word in words]
    # `holdfast run` imports a user's program, which may fork, or patch modules before they are imported.
    return None if "run" in words[:1] or sum(map(len, words)) > _MAX_CHARACTERS else (options, words)


def _shared(environment):
    return {name: value for name, value in environment.items() if not may_differ(name)}


def _of_python(environment):
    return {name: value for name, value in environment.items() if name.startswith("PYTHON")}


def _inherited():
    """Read the limits, the umask and the processors that a child would inherit now."""
    status = Path("/proc/thread-self/status").read_text().splitlines()
    lines = [line for line in status if line.startswith(("Umask", "Cpus_allowed"))]
    return *lines, Path("/proc/self/limits").read_text()


@contextmanager
def _adopting_orphans():
    """Adopt orphaned descendants, but only briefly, because nobody would wait for those of other programs."""
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    assert prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0, os.strerror(ctypes.get_errno())
    try:
        yield
    finally:
        prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


def pytest_addoption(parser):
    parser.addoption("--true-starts", action="store_true", help="start no broker or command as a fork")


def pytest_configure(config):
    config.addinivalue_line("markers", "true_starts: starts its brokers and commands as new interpreters")


def pytest_sessionstart(session):
    if sys.platform == "linux" and not session.config.getoption("--true-starts"):
        starts = ForkedStarts()
        session.config.pluginmanager.register(starts)
        session.config.add_cleanup(starts.close)
        subprocess.Popen._execute_child = lambda popen, *arguments: ForkedStarts.start(
            starts, popen, *arguments
        )
