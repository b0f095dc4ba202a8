"""The workload of many small clients: its processes are real, what they publish to is not."""

from __future__ import annotations

import asyncio
import io
import json
import sys

import pytest

from benchmarks.compare import small_client
from benchmarks.compare.workloads import processes
from benchmarks.compare.workloads.context import Channel

from .memory import GroupContext, Memory

_SAYS = """
import json, sys
print(json.dumps({"event": "ready"}), flush=True)
given = json.loads(sys.stdin.readline())
found = {"records": 10, "cpu_seconds": 0.002, "latencies_ms": [given["seconds"]] * 9 + [float(sys.argv[3])]}
print(json.dumps({"event": "result"} | found), flush=True)
"""


async def test_the_records_of_all_processes_count(
    here: GroupContext, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "small_client", lambda: (sys.executable, "-c", _SAYS))
    figures = await here.run("processes-16", seconds=4.0)
    assert figures["records"] == 160
    assert figures["client_micros"] == pytest.approx(200)
    assert figures["p50"] == 3.0  # each was told to publish for three quarters of the time
    assert figures["p99"] == 14.0  # of 160, the second slowest
    assert here.context.window.cpu_seconds == pytest.approx(0.032)
    assert here.events == ["begin", "end"]


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("raise SystemExit(3)", "ended with status 3 before its ready"),
        ("""print('{"event": "result"}', flush=True)""", "said 'result' instead of 'ready'"),
    ],
)
async def test_a_process_that_fails_leaves_no_figure(
    here: GroupContext, monkeypatch: pytest.MonkeyPatch, program: str, reason: str
) -> None:
    monkeypatch.setattr(processes, "small_client", lambda: (sys.executable, "-c", program))
    with pytest.raises(RuntimeError, match=reason):
        await here.run("processes-16")


async def test_a_small_client_publishes_until_its_time_is_over() -> None:
    topics = {"events": []}
    said = io.StringIO()
    to = Channel(said, io.StringIO('{"seconds": 0.05}\n'))
    async with asyncio.timeout(30):
        await small_client.publish(Memory(topics), "events", 3, to)
    ready, result = (json.loads(line) for line in said.getvalue().splitlines())
    assert ready == {"event": "ready"}
    assert result["records"] == len(result["latencies_ms"]) >= 1
    assert len(topics["events"]) == 20 + result["records"]
