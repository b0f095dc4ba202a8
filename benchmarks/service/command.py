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

At the end, PostgreSQL gets a synchronous replica that is 2 ms behind. Eight tasks of one process then make
the tutorial's request without a pause, while a worker only relays. With --against, a release's requests,
workers and brokers take their turns too.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.compare.table import OURS
from benchmarks.harness import Stopwatch, calibration
from benchmarks.options import Option, parse_options, refuse
from benchmarks.peers.processes import Process, free_ports, until
from benchmarks.rivals import AGAINST, RELEASE, running
from benchmarks.service.systems import SYSTEMS
from benchmarks.service.tables import OF_RELEASE, print_figures, print_goals
from benchmarks.service.trial import Backend, Trial
from holdfast.chaos import postgres, released

OPTIONS = (
    AGAINST,
    Option("--only", list(SYSTEMS), nargs="+", choices=SYSTEMS, help="the systems to run"),
    Option("--rounds", 2, quick=1),
    Option("--backlog", 1000, quick=110, help="orders in each backlog"),
    Option("--events", 60, quick=3, help="orders at random times, in each round"),
    Option("--rate", 15.0, help="those orders a second"),
    Option("--quiet", 5.0, quick=0.4, help="seconds without an order"),
    Option("--quiet-events", 11, quick=1, help="orders that each follow such a time"),
    Option("--write", 1.0, quick=0.2, help="seconds for which the eight writers write in a turn"),
    Option("--write-rounds", 10, quick=1),
)
_WARM_UP_SECONDS = 0.2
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
        trial.samples["idle"].append(float(counts.get(trial.database, 0)) / watch.seconds)


async def _add_replica(server: postgres.Postgres, admin: psycopg.Connection[Any]) -> None:
    """Make each commit wait for a replica that is 2 ms behind."""

    async def is_synchronous() -> bool:
        return bool(admin.execute("SELECT FROM pg_stat_replication WHERE sync_state = 'sync'").rowcount)

    admin.execute("ALTER SYSTEM SET recovery_min_apply_delay = '2ms'")  # The replica copies the settings.
    server.start_replica()
    admin.execute("ALTER SYSTEM SET synchronous_commit = remote_apply")
    admin.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
    admin.execute("SELECT pg_reload_conf()")
    await until(is_synchronous, 60, "a synchronous replica")


async def _start_holdfast(stack: AsyncExitStack, release: Path | None) -> Backend:
    cluster = await stack.enter_async_context(running(RELEASE if release else OURS, release))
    return Backend(",".join(cluster.addresses()), cluster.client_environment())


def _in_turns(trials: Sequence[Trial], rounds: int) -> Iterator[Trial]:
    for turn in range(rounds):
        yield from trials[:: -1 if turn % 2 else 1]


async def _measure(options: argparse.Namespace, release: Path | None) -> dict[str, Trial]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-")))
        backends = {"celery": Backend(_start_redis(stack, folder))} if "celery" in options.only else {}
        backends["holdfast"] = await _start_holdfast(stack, None)
        wanted = {name: (name, backends.get(SYSTEMS[name].package, Backend())) for name in options.only}
        if release is not None:
            former = await _start_holdfast(stack, release)
            ours = [name for name in options.only if SYSTEMS[name].package == "holdfast"]
            wanted |= {name + OF_RELEASE: (name, former) for name in ours}
        server = _start_postgres(stack)
        admin = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        trials = []
        for database, (system, backend) in wanted.items():
            admin.execute(f"CREATE DATABASE {database}")
            url = server.url.replace("/postgres?", f"/{database}?")
            trials.append(trial := Trial(system, database, url, backend, folder))
            await stack.enter_async_context(trial.running())
        await _measure_workers(trials, admin, options)
        if writing := [trial for trial in trials if trial.system == "tutorial"]:
            await _add_replica(server, admin)
            await _measure_writers(writing, options)
        return {trial.database: trial for trial in trials}


async def _measure_workers(
    trials: Sequence[Trial], admin: psycopg.Connection[Any], options: argparse.Namespace
) -> None:
    for trial in _in_turns(trials, options.rounds):
        trial.samples["backlog"].append(await trial.work_off(options.backlog))
        trial.samples["flowing"] += await trial.delays(options.events, options.rate)
    for _ in range(options.quiet_events):
        await _idle(trials, admin, options.quiet)
        for trial in trials:
            trial.samples["quiet"] += await trial.delays(1, options.rate)
    for trial in trials:
        await trial.stop()


async def _measure_writers(trials: Sequence[Trial], options: argparse.Namespace) -> None:
    for trial in trials:
        trial.start("relay")
        await trial.write(_WARM_UP_SECONDS)
    for trial in _in_turns(trials, options.write_rounds):
        trial.samples["writers"].append(await trial.write(options.write))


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
    try:
        release = released.source(options.against) if options.against else None
    except released.MissingReleaseError as error:
        refuse(str(error))
    print(calibration(), ", ".join(f"{name} {version(name)}" for name in packages), "", sep="\n", flush=True)
    trials = asyncio.run(_measure(options, release))
    print_figures(trials, options)
    print_goals(trials, options)
