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
from collections.abc import Iterable
from pathlib import Path

from holdfast.chaos.keeper import INTERRUPTED, unwinding
from holdfast.chaos.soak import heap, plot
from holdfast.chaos.soak.applications import MEANT_TO_FAIL
from holdfast.chaos.soak.run import Soak, progress, say
from holdfast.chaos.soak.slope import Point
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
            f"NOT JUDGED: {', '.join(unjudged)}. A run must sample them for more than "
            f"{SAWTOOTH_RUN_S / 60:g} minutes to show that they do not grow."
        )
    notes += watch.describe_periods()
    by_log = [r.catch_up_s * 1e3 for r in watch.returns if r.by == "log"]
    by_snapshot = [r.catch_up_s * 1e3 for r in watch.returns if r.by == "snapshot"]
    sizes = {"heap": watch.heap_mb, "rss": watch.rss_mb, "disk": watch.disk_mb}
    ends = " ".join(
        f"{name}_mb_{end}={_largest(map(series, watch.steady), moment):.0f}"
        for name, series in sizes.items()
        for end, moment in (("first", 0), ("last", -1))
    )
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
        f"duplicated={ledger.duplicated} {ends} "
        f"catch_up_log_ms={_worst(by_log)} catch_up_snapshot_ms={_worst(by_snapshot)} "
        f"leaders_killed={sum(r.led for r in watch.returns)} "
        f"problems={len(problems)} flat={'no' if not flat else 'partly' if unjudged else 'yes'}"
    )
    complete = bool(by_log and by_snapshot and load.published)
    return line, notes, flat and complete and not problems and not ledger.lost and not ledger.duplicated


def _largest(lines: Iterable[list[Point]], moment: int) -> float:
    """Return the largest mean that a line has in the first or in the last sixth of its judged part."""
    values = []
    for points in lines:
        judged = points[len(points) // 3 :]
        some = max(1, len(judged) // 6)
        part = judged[:some] if moment == 0 else judged[-some:]
        values.append(sum(v for _, v in part) / len(part))
    return max(values, default=0.0)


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
    parser.add_argument(
        "--plant-leak", action="store_true", help="let the standby leak memory, so that the run must fail"
    )
    arguments = parser.parse_args()
    try:
        heap.measure()
    except OSError as error:
        parser.error(str(error))
    # The handlers fail on purpose, and the client would log each failure and each dead letter.
    errors = logging.StreamHandler()
    errors.addFilter(lambda record: MEANT_TO_FAIL not in record.getMessage())
    logging.getLogger("holdfast").addHandler(errors)
    logging.getLogger("holdfast").setLevel(logging.ERROR)
    try:
        with unwinding(), tempfile.TemporaryDirectory(prefix="holdfast-soak-") as scratch:
            data = (arguments.data or Path(scratch)).resolve()
            soak = Soak(data, arguments.minutes, arguments.mb_per_s * 1e6, leak=arguments.plant_leak)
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
