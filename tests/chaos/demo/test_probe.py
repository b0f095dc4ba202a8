"""The demo's failover is the pause of its light publisher."""

import asyncio

import pytest

from holdfast.chaos.demo.probe import Probe


def probe_of(*publishes):
    lines = asyncio.StreamReader()
    lines.feed_data("".join(f"{began} {ended}\n" for began, ended in publishes).encode())
    lines.feed_eof()
    return Probe(lines)


async def test_only_the_pause_at_the_kill_counts():
    assert await probe_of((0, 90), (95, 107), (108, 109), (110, 200)).pause(killed=100, gone=102) == 7


async def test_an_answer_of_the_dying_leader_does_not_end_the_pause():
    assert await probe_of((99, 101), (103, 110)).pause(killed=100, gone=102) == 9


async def test_a_publisher_that_fails_gives_no_figure():
    with pytest.raises(RuntimeError, match="has ended"):
        await probe_of((99, 101)).pause(killed=100, gone=102)
