"""Measures Celery's tasks a second on Holdfast, Redis with fsync, and RabbitMQ's quorum queues.

Each system has three servers and one prefork worker with two processes and late acknowledgements. Threads
send empty tasks while the worker runs them. The systems take turns in each round. Celery does not wait for
Redis's replicas, so only the other two systems confirm a task on a majority.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

from celery import Celery

import holdfast.integrations.celery  # noqa: F401
from benchmarks.options import Option, parse_options
from benchmarks.peers.catalog import cluster_class
from benchmarks.peers.processes import Process, until

SCHEMES = {"holdfast": "holdfast", "redis": "redis", "rabbitmq-quorum": "amqp"}


def make_app(url: str) -> Celery:
    """Return an application whose task appends one byte to a file."""
    app = Celery(broker=url)
    app.conf.task_acks_late = True
    if url.startswith("amqp"):
        app.conf.update(task_default_queue_type="quorum", broker_transport_options={"confirm_publish": True})

    @app.task(name="count", shared=False)
    def count(path: str) -> None:
        with open(path, "ab") as file:
            file.write(b".")

    return app


async def measure(app: Celery, worker: Process, tasks: int, senders: int) -> float:
    """Return the tasks a second, from the first send until the last task has run."""
    with tempfile.NamedTemporaryFile() as done, ThreadPoolExecutor(senders) as pool:

        async def finished() -> bool:
            return os.path.getsize(done.name) >= tasks

        start = time.time()
        list(pool.map(app.tasks["count"].delay, [done.name] * tasks))
        await until(finished, 120, "the tasks do not finish", [worker])
        return tasks / (os.path.getmtime(done.name) - start)


async def compare(options: argparse.Namespace) -> None:
    """Start all systems, measure them in turns, and print the medians."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-celery-")))
        systems = {}
        for name in options.systems:
            if missing := cluster_class(name).missing():
                raise SystemExit(missing)
            (folder / name).mkdir()
            cluster = cluster_class(name)(folder / name)
            stack.push_async_callback(cluster.stop)
            await cluster.start()
            url = f"{SCHEMES[name]}://{cluster.addresses()[0]}"
            command = [sys.executable, "-m", "benchmarks.celery_tasks", "--worker", url]
            worker = Process([*command, f"--prefetch={options.prefetch}"], folder / f"{name}.log")
            stack.push_async_callback(worker.end)
            systems[name] = stack.enter_context(make_app(url)), worker
        for system in systems.values():
            await measure(*system, 50, 8)
        for senders in (1, 8):
            rates: dict[str, list[float]] = {name: [] for name in systems}
            for _ in range(options.rounds):
                for name, system in systems.items():
                    rates[name].append(await measure(*system, options.tasks, senders))
                    print(f"{name}: {rates[name][-1]:.0f} tasks/s", file=sys.stderr)
            print(f"sending threads: {senders}; load average: {os.getloadavg()[0]:.1f}")
            medians = {name: statistics.median(values) for name, values in rates.items()}
            for name, values in rates.items():
                print(f"  {name:<16}{medians[name]:7.0f} tasks/s  [{min(values):.0f} … {max(values):.0f}]")
            if (ours := medians.pop("holdfast", None)) and medians:
                print(f"  Holdfast / the faster other: {ours / max(medians.values()):.2f}")


OPTIONS = (
    Option("--tasks", 1000, quick=10, help="tasks in each measurement"),
    Option("--systems", list(SCHEMES), quick=["holdfast"], nargs="+", choices=SCHEMES),
    Option("--rounds", 3, quick=1),
    Option("--prefetch", 4, help="Celery's prefetch multiplier"),
    Option("--worker", help=argparse.SUPPRESS),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    if options.worker:
        make_app(options.worker).worker_main(["worker", "-c2", f"--prefetch-multiplier={options.prefetch}"])
    else:
        asyncio.run(compare(options))


if __name__ == "__main__":
    main()
