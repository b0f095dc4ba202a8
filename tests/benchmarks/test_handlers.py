"""The benchmark of handlers refuses wrong results, and compares the right figures."""

import platform
import sysconfig
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import pytest

from benchmarks import disk
from benchmarks.handlers import delays
from benchmarks.handlers.command import PEER, _conditions, table
from benchmarks.handlers.measuring import measure
from benchmarks.handlers.rows import ROWS, Payment

ROW = replace(ROWS["once-by-key"], records=10, hot=1)
ALL = ROW.payments(1)


@dataclass
class Scripted:
    handled: list[Payment]
    stored: list[Payment]
    ordered: bool = True

    async def fill(self, payments):
        pass

    @asynccontextmanager
    async def handling(self, see):
        for payment in self.handled:
            see(payment)
        yield

    async def results(self):
        return self.stored


@pytest.mark.parametrize(
    ("handled", "stored", "fault"),
    [
        (ALL[1:], ALL, "9 of 10 records handled"),
        (ALL[::-1], ALL, "out of order"),
        ([replace(ALL[0], note=""), *ALL[1:]], ALL, "changed"),
        (ALL, ALL[1:], "missing"),
        (ALL, ALL + ALL[:2], "2 records are duplicates"),
        (ALL, ALL[::-1], "out of order"),
    ],
)
async def test_a_wrong_result_gives_no_figure(handled, stored, fault, monkeypatch):
    monkeypatch.setattr("benchmarks.handlers.measuring._PATIENCE_SECONDS", 0)
    with pytest.raises(RuntimeError, match=fault):
        await measure(Scripted(handled, stored), ROW, 1)


async def test_only_promises_are_checked():
    assert await measure(Scripted(ALL[::-1] + ALL, ALL[::-1], ordered=False), ROW, 1) > 0


def test_the_table_divides_the_medians():
    figures = {("holdfast", "defaults"): [100, 900, 300], (PEER, "readme"): [200]}
    assert table(figures, ["defaults"])[-1] == "| default options | records/s ↑ | 300 | 200 | 1.5 |"


@pytest.mark.parametrize(
    ("arguments", "built"),
    [
        ("'--with-lto' '--enable-optimizations'", "with --enable-optimizations and --with-lto"),
        ("'--enable-shared'", "without --enable-optimizations"),
    ],
)
def test_the_conditions_name_the_build_of_python(monkeypatch, arguments, built):
    monkeypatch.setattr(sysconfig, "get_config_var", {"CONFIG_ARGS": arguments}.get)
    monkeypatch.setattr(disk, "append", lambda *_: {"micros": 300})
    monkeypatch.setattr(delays, "round_trip_ms", lambda: 0.03)
    assert _conditions().startswith(f"With Python {platform.python_version()} (built {built}), ")
