"""The pace of handshakes with strangers."""

from __future__ import annotations

import selectors
import socket
import threading
from contextlib import ExitStack
from itertools import pairwise

from holdfast.rpc.peer.links import Link, Stage
from holdfast.rpc.peer.opening import Opening

from .nodes import Issue
from .raw_connections import client_hello


class SlowProcessor:
    """A clock for which whatever is between two looks at it takes 10 ms."""

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        self.now += 0.01
        return self.now

    def wall_us(self) -> int:
        return 0


def test_handshakes_of_callers_leave_most_of_the_time_to_others(issue: Issue) -> None:
    tls, looked = issue("a"), threading.Event()
    tls.on_answer = looked.set
    clock = SlowProcessor()
    opening = Opening(tls, clock)
    links = []
    with ExitStack() as closing:
        selector = closing.enter_context(selectors.DefaultSelector())
        for _ in range(5):
            ours, theirs = socket.socketpair()
            closing.callback(theirs.close)
            ours.setblocking(False)
            theirs.sendall(client_hello())
            link = Link(
                ours, selector, node_id=None, address=(0, ("x", 1)), opened_at=0.0, max_frame_bytes=100
            )
            closing.callback(link.close)
            opening.begin(link, plain=False)
            assert not opening.advance(link)
            links.append(link)
        last = tls.look()
        while not tls.has_looked(last):
            assert looked.wait(20)
            looked.clear()
        times = []
        while len(times) < len(links):
            due, _ = opening.due(clock.now)
            for link in due:
                assert not opening.advance(link)
                if link.stage is Stage.SHAKING_HANDS:
                    times.append(clock.now)
            clock.now += 0.001
        gaps = [later - earlier for earlier, later in pairwise(times)]
        assert min(gaps) >= 0.05  # 10 ms of work, 40 ms for others
        assert max(gaps) < 0.1
    tls.close()
