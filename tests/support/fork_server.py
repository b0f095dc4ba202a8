"""A process that imports the command line once, and forks a copy of itself for each command.

``forked_starts.py`` runs this file with the number of a socket, and with the modules to import.
"""

import contextlib
import io
import json
import os
import runpy
import signal
import socket
import sys
from importlib import import_module

#: This is above the length of any request, which one datagram carries.
MAX_REQUEST_BYTES = 1 << 17


def preload(modules):
    """Import the modules after ``main`` has set the variables that gRPC reads when it is imported."""
    from holdfast.cli import main

    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    sys.argv[1:] = ["--version"]
    with contextlib.suppress(SystemExit):
        main()
    for number, handler in handlers.items():
        signal.signal(number, handler)
    for name in modules:
        import_module(name)
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lose"


def serve(requests):
    """Fork for each request, and return only in the new process. Exit when the tests close the socket."""
    while True:
        message, descriptors, _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, 4)
        if not message:
            os._exit(0)
        if (middle := os.fork()) == 0:
            # The new process loses its parent at once, so that the process of the tests adopts it.
            if os.fork():
                os._exit(0)
            return json.loads(message), descriptors
        os.waitpid(middle, 0)
        for descriptor in descriptors:
            os.close(descriptor)


def become(request, descriptors):
    """Give this process what ``python -m holdfast.cli`` would have got from its parent, and report its ID."""
    *streams, answer = descriptors
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        stream = _reopened(number, getattr(sys, name))
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    if request["new_session"]:
        os.setsid()
    os.chdir(request["folder"])
    os.environ.update(request["variables"])
    sys.path[0] = os.getcwd()
    sys.argv[1:] = request["arguments"]
    os.write(answer, str(os.getpid()).encode())
    os.close(answer)


def _reopened(number, old):
    """Open a standard stream as the interpreter does, because the old one remembers the kind of its file."""
    unbuffered = old.write_through
    file = open(number, old.mode + "b", buffering=0 if number and unbuffered else -1, closefd=False)  # noqa: SIM115
    by_line = not unbuffered and (number == 2 or file.isatty())
    stream = io.TextIOWrapper(file, old.encoding, old.errors, "\n", by_line, unbuffered)
    stream.mode = old.mode
    return stream


if __name__ == "__main__":
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        preload(sys.argv[2:])
        become(*serve(requests))
    runpy.run_module("holdfast.cli", run_name="__main__", alter_sys=True)
