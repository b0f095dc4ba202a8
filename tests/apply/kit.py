"""Applies the text of set-up files to brokers in memory."""

import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

from holdfast.apply import plan
from holdfast.apply.file import SetupFiles
from holdfast.apply.toml_text import write_tables
from holdfast.cluster.levels import LATEST
from holdfast.testing.broker import LocalBroker
from holdfast.testing.clock import VirtualClock
from holdfast.testing.scratch import local_client, scratch_like
from holdfast.testing.services import LocalNode

_PAGE = Path(__file__).parents[2] / "docs/operate/apply.md"
#: The manual's example has an entry of each kind.
EXAMPLE = _PAGE.read_text().partition("<<'END'\n")[2].partition("END\n")[0]


@asynccontextmanager
async def empty_cluster(archive=False):
    clock = VirtualClock()
    node = LocalNode(LocalBroker(clock, LATEST), clock)
    try:
        async with local_client(node, clock, archive=archive) as bus:
            yield bus
    finally:
        await node.close()


async def plan_of(bus, text, **options):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "bus.toml")
        path.write_bytes(text.encode() if isinstance(text, str) else text)
        return await plan.plan(bus, SetupFiles(path), scratch_like, **options)


async def planned(bus, text, **options):
    return (await plan_of(bus, text, **options)).changes


async def apply(bus, text, **options):
    changes = await planned(bus, text, **options)
    await plan.make(bus, changes, lambda _: None)
    return changes


async def passes(bus, text, *, strict, names=("*",)):
    """Tell whether `apply --check` exits with 0."""
    changes, left = await plan_of(bus, text, authorise=False, strict=strict, names=names)
    return not changes and not any(each.fails(strict=strict) for each in left)


async def exported(bus):
    entries, notes = await plan.export(bus, scratch_like)
    return write_tables(entries), notes
