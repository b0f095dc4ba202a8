"""Reads a document from standard input, and prints its pages as JSON. `parsing.py` runs this program."""

import ctypes
import faulthandler
import json
import resource
import sys
import threading

MAX_MEMORY = 512 << 20


def split(content: bytes) -> list[str]:
    """Return each line as a page. Three documents imitate the faults of a native library."""
    match content.strip():
        case b"crash":
            ctypes.string_at(0)
        case b"hang":
            threading.Event().wait()
        case b"leak":
            bytes(2 * MAX_MEMORY)
    if b"\0" in content:
        raise ValueError("the document is not text")
    return content.decode().splitlines()


if __name__ == "__main__":
    faulthandler.enable()  # A crash prints its Python stack.
    faulthandler.dump_traceback_later(float(sys.argv[1]), exit=True)  # A hang ends even without the worker.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A core dump would keep a copy of the document.
    if sys.platform == "linux":
        resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY, MAX_MEMORY))
    json.dump(split(sys.stdin.buffer.read()), sys.stdout)
