"""Runs a command under a filter of system calls: ``filtered.py ACTION allow|deny CALLS COMMAND...``."""

import ctypes
import errno
import os
import resource
import sys

ALLOW = 0x7FFF0000
#: systemd kills by default, and refuses with ``SystemCallErrorNumber=EPERM``.
ACTIONS = {"kill": 0x80000000, "refuse": 0x50000 | errno.EPERM}


def main(action, kind, calls, *command):
    listed, others = (ALLOW, ACTIONS[action]) if kind == "allow" else (ACTIONS[action], ALLOW)
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ctypes.c_uint32(others)))
    for call in calls.split(","):
        # A negative number stands for a call that this architecture or this library lacks.
        if (number := library.seccomp_syscall_resolve_name(call.encode())) >= 0:
            assert library.seccomp_rule_add(rules, ctypes.c_uint32(listed), number, 0) == 0
    # A core dump shall show up in the current folder.
    resource.setrlimit(resource.RLIMIT_CORE, (resource.getrlimit(resource.RLIMIT_CORE)[1],) * 2)
    assert library.seccomp_load(rules) == 0
    os.execv(command[0], command)


if __name__ == "__main__":
    main(*sys.argv[1:])
