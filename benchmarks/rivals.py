"""Chooses and runs the systems of a benchmark that has Holdfast, a release and NATS with fsync take turns."""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from benchmarks.compare.table import OURS
from benchmarks.options import Option, refuse
from benchmarks.peers.catalog import cluster_class
from benchmarks.peers.holdfast import Cluster as HoldfastCluster
from benchmarks.peers.system import Cluster
from holdfast.chaos import released

PEER, RELEASE = "nats-fsync", "release"
TITLES = {OURS: "Holdfast", RELEASE: "the release", PEER: "NATS"}

ALONE = Option("--alone", action="store_true", help="leave out NATS")
AGAINST = Option(
    "--against",
    nargs="?",
    const=released.LAST_RELEASE,
    metavar="COMMIT",
    help="also measure a commit; without a value, the last release",
)


def choose_systems(options: argparse.Namespace) -> tuple[list[str], Path | None]:
    """Return the systems that the options ask for, and the release's tree. Exit if one of them is missing."""
    if not options.alone:
        _require_peer()
    try:
        release = released.source(options.against) if options.against else None
    except released.MissingReleaseError as error:
        refuse(str(error))
    return [OURS, *([RELEASE] if release else []), *([] if options.alone else [PEER])], release


def _require_peer() -> None:
    try:
        missing = cluster_class(PEER).missing()
    except ImportError as error:
        refuse(f"{error}; run .venv/bin/pip install -e '.[bench]', or pass --alone")
    if missing:
        refuse(f"pass --alone, or install {missing}")


@asynccontextmanager
async def running(system: str, release: Path | None) -> AsyncIterator[Cluster]:
    """Run a system's three servers in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="holdfast-bench-") as directory:
        folder = Path(directory)
        cluster = HoldfastCluster(folder, release) if system == RELEASE else cluster_class(system)(folder)
        try:
            await cluster.start()
            yield cluster
        finally:
            await cluster.stop()
