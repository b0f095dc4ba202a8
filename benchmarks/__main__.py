"""usage: python -m benchmarks NAME [--quick] [--help] [OPTION ...]"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module

from benchmarks.options import refuse

#: The module of each benchmark, and what it measures. The module has a function ``main(arguments)``.
BENCHMARKS = {
    "compare": ("compare.command", "Holdfast beside other systems"),
    "handlers": ("handlers.command", "handlers with various options, beside NATS"),
    "service": ("service.command", "outbox, relay and once=, beside Procrastinate, PgQueuer and Celery"),
    "fleet": ("fleet.command", "single events over 100 topics for 600 members, beside NATS"),
    "check": ("compare.check", "this checkout beside the last release"),
    "arrow-scans": ("arrow_scans", "typed Arrow scans, and the memory of a Parquet export"),
    "backup-growth": ("backup_growth", "the size and the work of an hourly backup over 90 days"),
    "celery-tasks": ("celery_tasks", "Celery's tasks a second, beside Redis and RabbitMQ"),
    "cold": ("cold.command", "reads and commits of data that is not in memory, beside the last release"),
    "receive": ("receive", "callers of Receive, beside a pull consumer of NATS"),
    "schemas": ("schemas", "what checking records against a schema costs a broker"),
    "security": ("security", "the same work with and without TLS and permissions"),
    "standby": ("standby", "a distant standby: its lag, a switch, a promotion, and its cost when frozen"),
    "telemetry": ("telemetry", "the same work with and without traces and metrics"),
    "web-process": (
        "web_process",
        "what an outbox adds to a web process, beside the last release",
    ),
}


def main(arguments: Sequence[str]) -> int:
    """Run the named benchmark and return its exit status, or list all benchmarks."""
    if not arguments or arguments[0] in ("-h", "--help"):
        print(__doc__, "", *(f"  {name:<19}{what}" for name, (_, what) in BENCHMARKS.items()), sep="\n")
        return 0
    name = arguments[0].replace("_", "-")
    if name not in BENCHMARKS:
        refuse(f"no benchmark {name!r}; choose one of {', '.join(BENCHMARKS)}")
    sys.argv[0] = f"python -m benchmarks {name}"  # The parser's messages name the command by this.
    return import_module(f"benchmarks.{BENCHMARKS[name][0]}").main(arguments[1:]) or 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
