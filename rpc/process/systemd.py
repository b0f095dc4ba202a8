"""Tells systemd the broker's state, as sd_notify(3) and systemd.exec(5) describe it."""

from __future__ import annotations

import errno
import logging
import os
import socket
import threading
import time

logger = logging.getLogger("holdfast.systemd")

#: ``EX_CONFIG`` of sysexits.h. The unit names this status in ``RestartPreventExitStatus``.
MISCONFIGURED = 78
#: These causes can end by themselves: an address or DNS that is late after a boot, a held lock, a full disk.
_TRANSIENT = {errno.EADDRNOTAVAIL, socket.EAI_AGAIN, errno.EWOULDBLOCK, errno.ENOSPC, errno.EDQUOT}


def is_transient(error: BaseException) -> bool:
    """Tell whether a later start may succeed with the same settings."""
    return isinstance(error.__cause__, OSError) and error.__cause__.errno in _TRANSIENT


def is_supervised() -> bool:
    """Tell whether systemd itself has started this process, and listens to it."""
    return bool(os.environ.get("NOTIFY_SOCKET")) and _names_this_process("SYSTEMD_EXEC_PID")


def notify(state: str) -> None:
    """Send a state such as ``READY=1``, if systemd listens."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.settimeout(1)
                sender.sendto(state.encode(), "\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            logger.warning("%s did not reach systemd, which may restart this broker: %s", state, error)


def start_keepalives() -> None:
    """Send the signs of life that ``WatchdogSec`` expects until the process ends, if systemd asks for them.

    They show only that Python's threads run: a start may take long, and ``Watchdog`` covers a stuck thread.
    """
    limit_us = os.environ.get("WATCHDOG_USEC", "")
    if limit_us.isdecimal() and int(limit_us) and _names_this_process("WATCHDOG_PID"):
        interval_s = int(limit_us) / 1e6 / 4
        threading.Thread(target=_keep_alive, args=[interval_s], name="holdfast-systemd", daemon=True).start()


def _keep_alive(interval_s: float) -> None:
    while True:
        notify("WATCHDOG=1")
        time.sleep(interval_s)


def _names_this_process(variable: str) -> bool:
    return os.environ.get(variable, str(os.getpid())) == str(os.getpid())
