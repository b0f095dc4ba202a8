"""The soak reports the commits of each period, and not those since the broker's start."""

from dataclasses import replace

from holdfast.chaos.soak.commits import Commits
from holdfast.chaos.soak.watch import Watch

from .kit import watch


def commits(quick, slow):
    return Commits.from_metrics(
        {
            'holdfast_commit_duration_seconds_bucket{le="0.001"}': quick,
            'holdfast_commit_duration_seconds_bucket{le="0.1"}': quick + slow,
            'holdfast_commit_duration_seconds_bucket{le="+Inf"}': quick + slow,
            "holdfast_commit_duration_seconds_count": quick + slow,
            "holdfast_commit_duration_seconds_sum": quick * 0.001 + slow * 0.08,
            "holdfast_storage_large_writes_total": slow,
            "holdfast_storage_large_write_cpu_seconds_total": slow * 0.002,
        }
    )


def test_many_quick_commits_do_not_hide_a_slow_period():
    seen, (_, sample) = Watch(), watch(seconds=1).nodes["n1"][0]
    for at, reading in ((0, Commits()), (600, commits(10_000, 0)), (1200, commits(10_000, 10))):
        seen.note(at, "n1", replace(sample, commits=reading))
    sizes = "heap 25.0 MB, blocks 400000, resident 80 MB, data 40 MB, file 50 MB, free pages 10"
    assert seen.describe_periods() == [
        f"n1 until minute 10: {sizes}, commits 1.0 ms (99 % within 1 ms), large writes 0.00 processor ms",
        f"n1 until minute 20: {sizes}, commits 80.0 ms (99 % within 100 ms), large writes 2.00 processor ms",
    ]
