"""``make soak [MINUTES=30]``: use every feature for a long time, and see that nothing grows.

Three real brokers and a standby serve a steady load and the activities. Now and then one broker is killed,
as the leader or as a follower, and comes back with its data or with an empty disk.
The run prints each problem at once, and goes on.
The last line is the verdict. The exit status is 1 if something failed, was lost, came twice, made no
progress, or grew during the last two thirds of the run. Plots and samples are in drill-reports/.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import sys
import tempfile
from pathlib import Path

from holdfast.chaos.keeper import INTERRUPTED, unwinding
from holdfast.chaos.soak import plot
from holdfast.chaos.soak.applications import MEANT_TO_FAIL
from holdfast.chaos.soak.run import Soak, progress, say
from holdfast.chaos.soak.watch import SAWTOOTH_RUN_S, Watch

REPORTS = Path(__file__).resolve().parents[2] / "drill-reports"


def verdict(soak: Soak) -> tuple[str, list[str], bool]:
    """The last line, what to know beside it, and whether all is well."""
    watch, load, ledger = soak.watch, soak.load, soak.load.ledger
    trends = watch.trends()
    unjudged = [name for name, trend in trends.items() if trend.too_short]
    notes = []
    for name, trend in trends.items():
        if not trend.too_short and ("rows" not in name or not trend.flat):
            notes.append(
                f"{name}: mean {trend.mean:.1f}, grew by {trend.growth:+.2f} in the judged part "
                f"({trend.per_hour:+.1f} per hour){'' if trend.flat else ': NOT FLAT'}"
            )
    if unjudged:
        notes.append(
            f"NOT JUDGED: {', '.join(unjudged)}. They rise and fall with the backups, so a run must sample "
            f"them for more than {SAWTOOTH_RUN_S / 60:g} minutes to show that they do not grow."
        )
    notes += watch.describe_periods()
    by_log = [r.catch_up_s * 1e3 for r in watch.returns if r.by == "log"]
    by_snapshot = [r.catch_up_s * 1e3 for r in watch.returns if r.by == "snapshot"]
    first, last = (_largest(watch, moment) for moment in (0, -1))
    flat = all(trend.flat for trend in trends.values())
    notes.append(
        f"redelivered after reconnects: {ledger.redelivered}; unknown outcomes: {load.unknown}; "
        f"slowest publish: {load.slowest_publish * 1e3:.0f} ms; "
        f"processor per second: {_processor(watch):.2f} s for the brokers, "
        f"{soak.own_cpu:.2f} s for the load"
    )
    notes.append(f"rounds passed: {progress(soak.activities)}")
    problems = [*soak.problems, *ledger.problems]
    problems += [f"{each.name} made no progress" for each in soak.activities if not each.passed]
    if any(r.wiped and r.by == "log" for r in watch.returns):
        problems.append("a wiped broker was not fed a snapshot")
    if not any(r.led for r in watch.returns):
        problems.append("no leader was killed")
    if not watch.steady:
        problems.append("no broker ran all the time: whether anything grows was not seen")
    notes += [f"PROBLEM {problem}" for problem in problems]
    line = (
        f"soak: minutes={soak.seconds / 60:g} published={load.published} lost={ledger.lost} "
        f"duplicated={ledger.duplicated} rss_mb_first={first[0]:.0f} rss_mb_last={last[0]:.0f} "
        f"disk_mb_first={first[1]:.0f} disk_mb_last={last[1]:.0f} "
        f"catch_up_log_ms={_worst(by_log)} catch_up_snapshot_ms={_worst(by_snapshot)} "
        f"leaders_killed={sum(r.led for r in watch.returns)} "
        f"problems={len(problems)} flat={'no' if not flat else 'partly' if unjudged else 'yes'}"
    )
    complete = bool(by_log and by_snapshot and load.published)
    return line, notes, flat and complete and not problems and not ledger.lost and not ledger.duplicated


def _largest(watch: Watch, moment: int) -> tuple[float, float]:
    """Memory and disk (MB) of the largest broker never restarted: first or last sixth of what is judged."""
    found = []
    for series in (watch.rss_mb, watch.disk_mb):
        values = []
        for node in watch.steady:
            points = series(node)
            judged = points[len(points) // 3 :]
            some = max(1, len(judged) // 6)
            part = judged[:some] if moment == 0 else judged[-some:]
            values.append(sum(v for _, v in part) / len(part))
        found.append(max(values, default=0.0))
    return found[0], found[1]


def _processor(watch: Watch) -> float:
    used = 0.0
    for node in watch.steady:
        (begin, first), (end, last) = watch.nodes[node][0], watch.nodes[node][-1]
        if end > begin:
            used += (last.cpu_s - first.cpu_s) / (end - begin)
    return used * len(watch.nodes) / max(1, len(watch.steady))


def _worst(milliseconds: list[float]) -> str:
    return f"{max(milliseconds):.0f}" if milliseconds else "none"


def main() -> int:
    """Run the soak; the exit status."""
    parser = argparse.ArgumentParser(prog="make soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--mb-per-s", type=float, default=0.5, help="of records of mixed sizes")
    parser.add_argument(
        "--data", type=Path, help="where brokers keep their data (default: a temporary folder)"
    )
    parser.add_argument("--reports", type=Path, default=REPORTS, help="where the plots go")
    arguments = parser.parse_args()
    # The handlers fail on purpose, and the client would log each failure and each dead letter.
    errors = logging.StreamHandler()
    errors.addFilter(lambda record: MEANT_TO_FAIL not in record.getMessage())
    logging.getLogger("holdfast").addHandler(errors)
    logging.getLogger("holdfast").setLevel(logging.ERROR)
    try:
        with unwinding(), tempfile.TemporaryDirectory(prefix="holdfast-soak-") as scratch:
            soak = Soak(
                (arguments.data or Path(scratch)).resolve(), arguments.minutes, arguments.mb_per_s * 1e6
            )
            asyncio.run(soak.run())
    except KeyboardInterrupt:
        say("interrupted")
        return INTERRUPTED
    line, notes, well = verdict(soak)
    arguments.reports.mkdir(parents=True, exist_ok=True)
    report = arguments.reports / "soak.html"
    report.write_text(plot.page("Holdfast: soak", [line, *notes], soak.watch.panels(), soak.watch.marks()))
    soak.watch.save(report.with_suffix(".jsonl"))
    for note in notes:
        say(note)
    say(f"plots: {report.name} in {report.parent.name}/")
    print(line)
    return 0 if well else 1


if __name__ == "__main__":
    sys.exit(main())
