"""Sends the signs of life that systemd's ``WatchdogSec`` expects, as sd_notify(3) describes them."""

from __future__ import annotations

import logging
import os
import socket
import threading
import time

logger = logging.getLogger("holdfast.watchdog")


def start_keepalives() -> None:
    """Send signs of life until the process ends, if systemd asks for them.

    They show only that Python's threads run: a start may take long, and ``Watchdog`` covers a stuck thread.
    """
    address, limit_us = os.environ.get("NOTIFY_SOCKET", ""), os.environ.get("WATCHDOG_USEC", "")
    pid = str(os.getpid())
    if address and limit_us.isdecimal() and int(limit_us) and os.environ.get("WATCHDOG_PID", pid) == pid:
        args = "\0" + address[1:] if address.startswith("@") else address, int(limit_us) / 1e6 / 4
        threading.Thread(target=_send, args=args, name="holdfast-systemd", daemon=True).start()


def _send(address: str, interval_s: float) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        while True:
            try:
                sender.sendto(b"WATCHDOG=1", address)
            except OSError as error:
                logger.warning("systemd's watchdog cannot be reached, and may restart this broker: %s", error)
            time.sleep(interval_s)
