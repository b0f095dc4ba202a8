"""Measures the path of the tutorials, beside Procrastinate, PgQueuer and Celery.

A request commits an order, and a worker in another process commits its invoice. All systems use the same
models of SQLAlchemy, and a database of their own in one PostgreSQL. PostgreSQL, Redis and the brokers fsync.
Times are PostgreSQL's commit timestamps, and every order must get exactly one invoice.

In each round, the systems take turns. A new worker first works off a backlog of 100 customers' orders, timed
from its first invoice to its last. It then gets orders at random times. After the rounds, all workers idle
for --quiet seconds and get one order each, again and again. Their statements, with BEGIN and COMMIT, are
counted in the last quarter of each quiet time. Delays and rates are medians. The delay after a quiet time
rests on few orders, so small differences in it mean little. Holdfast's relay reaches its longest pause after
three quiet seconds, so a longer --quiet makes it no slower.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import statistics
import tempfile
from collections.abc import Sequence
from contextlib import AsyncExitStack
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.compare.table import number
from benchmarks.harness import Stopwatch, calibration, local_cluster
from benchmarks.options import BROKERS, Option, parse_options, refuse
from benchmarks.peers.processes import Process, free_ports
from benchmarks.service.systems import SYSTEMS
from benchmarks.service.trial import Trial
from holdfast.chaos import postgres

OPTIONS = (
    BROKERS,
    Option("--only", list(SYSTEMS), nargs="+", choices=SYSTEMS, help="the systems to run"),
    Option("--rounds", 2, quick=1),
    Option("--backlog", 1000, quick=110, help="orders in each backlog"),
    Option("--events", 60, quick=3, help="orders at random times, in each round"),
    Option("--rate", 15.0, help="those orders a second"),
    Option("--quiet", 5.0, quick=0.4, help="seconds without an order"),
    Option("--quiet-events", 11, quick=1, help="orders that each follow such a time"),
)
_STATEMENTS = "SELECT datname, sum(calls) FROM pg_stat_statements JOIN pg_database ON oid = dbid GROUP BY 1"


def _start_postgres(stack: AsyncExitStack) -> postgres.Postgres:
    server = stack.enter_context(postgres.Postgres())
    with psycopg.connect(server.dsn, autocommit=True) as admin:
        admin.execute("CREATE EXTENSION pg_stat_statements")
        admin.execute("ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements")
        admin.execute("ALTER SYSTEM SET track_commit_timestamp = on")
    server.kill()  # Both settings need a restart.
    server.start()
    return server


def _start_redis(stack: AsyncExitStack, folder: Path) -> str:
    (port,) = free_ports(1)
    flags = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always".split()
    stack.push_async_callback(Process(["redis-server", *flags], folder / "redis.log", cwd=folder).end)
    return f"redis://127.0.0.1:{port}"


async def _idle(trials: Sequence[Trial], admin: psycopg.Connection[Any], seconds: float) -> None:
    """Let the workers idle, and note their statements a second in the last quarter of that time."""
    await asyncio.sleep(seconds * 3 / 4)
    admin.execute("SELECT pg_stat_statements_reset()")
    watch = Stopwatch()
    await asyncio.sleep(seconds / 4)
    counts = dict(admin.execute(_STATEMENTS).fetchall())
    for trial in trials:
        trial.idle_statements.append(float(counts.get(trial.name, 0)) / watch.seconds)


async def _measure(options: argparse.Namespace) -> list[Trial]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-")))
        brokers = {"celery": _start_redis(stack, folder)} if "celery" in options.only else {}
        brokers["holdfast"] = ",".join(stack.enter_context(local_cluster(options.brokers)).endpoints)
        server = _start_postgres(stack)
        admin = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        trials = []
        for name in dict.fromkeys(options.only):
            admin.execute(f"CREATE DATABASE {name}")
            url = server.url.replace("/postgres?", f"/{name}?")
            trials.append(trial := Trial(name, url, brokers.get(SYSTEMS[name].package, ""), folder))
            stack.push_async_callback(trial.stop)
            await trial.shop.prepare()
        for turn in range(options.rounds):
            for trial in trials[:: -1 if turn % 2 else 1]:
                trial.rates.append(await trial.work_off(options.backlog))
                trial.flowing_ms += await trial.delays(options.events, options.rate)
        for _ in range(options.quiet_events):
            await _idle(trials, admin, options.quiet)
            for trial in trials:
                trial.quiet_ms += await trial.delays(1, options.rate)
        return trials


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    packages = dict.fromkeys(SYSTEMS[name].package for name in options.only)
    if options.backlog <= 100:
        refuse("--backlog must exceed one batch of 100 orders")
    if postgres.find() is None:
        refuse(postgres.MISSING)
    if missing := [name for name in packages if not find_spec(name)]:
        refuse(f"no {missing[0]}: run pip install -e '.[bench]', or choose other systems with --only")
    if "celery" in packages and not (shutil.which("redis-server") and find_spec("redis")):
        refuse("Celery needs Redis: see benchmarks/README.md, or choose other systems with --only")
    print(calibration(), ", ".join(f"{name} {version(name)}" for name in packages), "", sep="\n", flush=True)
    trials = asyncio.run(_measure(options))
    print(
        f"| | delay at {options.rate:g} events/s, ms ↓ | delay after {options.quiet:g} quiet seconds, ms ↓ "
        "| backlog, events/s ↑ | idle worker, statements/s ↓ |\n|---|---:|---:|---:|---:|"
    )
    for trial in trials:
        figures = [statistics.median(each) for each in (trial.flowing_ms, trial.quiet_ms, trial.rates)]
        cells = map(number, [*figures, statistics.mean(trial.idle_statements)])
        print(f"| {SYSTEMS[trial.name].title} | {' | '.join(cells)} |")
