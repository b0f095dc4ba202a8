"""The benchmark of handlers refuses wrong results, and compares the right figures."""

import json
import os
import platform
import sysconfig
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, replace

import pytest

from benchmarks import disk
from benchmarks.handlers import delays, measuring, tables
from benchmarks.handlers.command import _conditions
from benchmarks.handlers.measuring import Result, measure
from benchmarks.handlers.rows import ROWS, Payment
from benchmarks.rivals import PEER, RELEASE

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
        await measure(Scripted(handled, stored), ROW, 1, [os.getpid()])


async def test_only_promises_are_checked():
    application = Scripted(ALL[::-1] + ALL, ALL[::-1], ordered=False)
    assert (await measure(application, ROW, 1, [os.getpid()])).figure > 0


async def test_processor_time_counts_from_the_first_call_to_the_last(monkeypatch):
    calls = 0

    class Counted(Scripted):
        @asynccontextmanager
        async def handling(self, see):
            nonlocal calls
            calls = 100
            for payment in ALL + ALL:
                see(payment)
                calls += 1
            yield

    seconds_of_call = {os.getpid(): 1e-3, -1: 2e-3, -2: 5e-3}
    monkeypatch.setattr(measuring, "processor_seconds", lambda pid: calls * seconds_of_call[pid])
    result = await measure(Counted([], ALL), ROW, 1, [-1, -2])
    assert (result.worker_micros, result.server_micros) == pytest.approx((900, 4500))


def test_busy_members_get_values_of_1_kb_with_optional_fields_and_5000_keys():
    orders = ROWS["busy"].payments(1)
    assert 4_950 < len({order.key for order in orders}) <= 5_000
    assert all(1000 <= len(json.dumps(asdict(order))) <= 1050 for order in orders[:100])
    assert {order.coupon is None for order in orders} == {True, False}


def test_the_table_has_medians_ranges_and_the_ratios_of_each_round():
    figures = {
        ("holdfast", "defaults"): [100, 900, 300],
        (RELEASE, "defaults"): [100, 300, 600],
        (PEER, "readme"): [200, 200, 200],
        ("holdfast", "callers"): [700],
    }
    results = {key: list(map(Result, rounds)) for key, rounds in figures.items()}
    assert tables.speeds(results, ["holdfast", RELEASE, PEER], ["defaults", "callers"])[2:] == [
        "| default options, records/s ↑ | 300 (100 to 900) | 300 (100 to 600) | 200 "
        "| 1.00 (0.50 to 3.00) | 1.50 (0.50 to 4.50) |",
        "| requests of 16 processes, records/s ↑ | 700 | - | - | - | - |",
    ]


def test_a_server_that_has_used_no_time_gives_no_ratio():
    results = {("holdfast", "readme"): [Result(1, 20, 5)], (RELEASE, "readme"): [Result(1, 10, 0)]}
    assert tables.costs(results, ["holdfast", RELEASE], ["readme"])[2:] == [
        "| `readme`, worker | 20 | 10 | 2.00 |",
        "| `readme`, busiest server | 5.0 | 0.0 | - |",
    ]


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
