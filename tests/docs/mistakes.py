"""Gives the tests of "After a mistake" the page's commands, and a shop in which to make the mistakes."""

import asyncio
import json
import logging
import re
import shlex
from collections import Counter
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from functools import cache
from io import StringIO
from pathlib import Path
from textwrap import dedent

import holdfast
from holdfast.cli.run import command_tree, run
from tests.support.waiting import eventually

PAGE = (Path(__file__).resolve().parents[2] / "docs/operate/after-a-mistake.md").read_text()
_BLOCK = re.compile(r"^ *```\w+\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
#: The code blocks of each section, by its heading.
BLOCKS = {
    section.partition("\n")[0]: [dedent(block) for block in _BLOCK.findall(section)]
    for section in re.split(r"^#+ ", PAGE, flags=re.MULTILINE)[1:]
}
PARKED = 7
_commands = cache(command_tree)


def fill(text, **values):
    """Replace the words in capitals, as a reader does."""
    return re.sub(r"\b[A-Z_]{3,}\b", lambda word: str(values.get(word[0], word[0])), text)


def now():
    return datetime.now(UTC).isoformat()


def times_of(listed):
    """Return the time with which each entry of `holdfast changes` begins."""
    return re.findall(r"^\d\S+", listed, re.MULTILINE)


async def a_second_later():
    """Wait until the clock, which the broker and the database share, has advanced by a second."""
    then = datetime.now(UTC) + timedelta(seconds=1)
    await eventually(lambda: datetime.now(UTC) > then)


def _asks(words):
    command = _commands()
    for word in words[:3]:
        command = getattr(command, "commands", {}).get(word, command)
    return any("--yes" in each.opts for each in command.params)


class Shop:
    """Publishes numbered orders, and books them in a table behind an inbox. Order ``PARKED`` gets parked.

    Args:
        name: the start of all names, because the tests share a broker.
    """

    def __init__(self, name, endpoint, bus, caplog):
        self.endpoint, self.bus, self._caplog = endpoint, bus, caplog
        self.name, self.published, self.parks = name, [], True
        self.topic, self.group, self.dead = f"{name}.orders", f"{name}.billing", f"{name}.dead"
        #: What a reader puts in place of the page's words in capitals.
        self.words = {"TOPIC": self.topic, "GROUP": self.group, "DEAD_TOPIC": self.dead, "INBOX": self.group}
        #: If a test sets this, the handler calls it with each order that it books, inside the transaction.
        self.on_booked = lambda _: None
        caplog.set_level(logging.INFO, "holdfast")

    async def open(self, db, inbox_class):
        """Leave a group with 30 booked orders around a parked one, and with a backlog of 10."""
        self.db, self._inbox_class = db, inbox_class
        inbox_class(self.group).create(db)
        db.execute("CREATE TABLE booked (ledger text, n integer, topic text, part int, off int, at float8)")
        db.commit()
        await self.bus.create_topic(self.topic, partitions=2)
        await self.publish(31)
        await self.work()
        await self.publish(10)

    async def publish(self, count):
        """Publish new orders, and count them."""
        numbers = range(len(self.published), len(self.published) + count)
        await self.send(numbers)
        self.published += numbers

    async def send(self, numbers, **fields):
        async with self.bus.transaction() as transaction:
            for n in numbers:
                transaction.publish(self.topic, {"n": n} | fields, str(n))

    async def work(self, group=None, *, ledger=None, inbox=True, bug=lambda _: False, **options):
        """Run a worker until only parked records are left, and return the position that it logged.

        Args:
            ledger: the name of the table and of the inbox.
            bug: tells whether to swallow an order, after the inbox has marked it.
        """
        group, ledger = group or self.group, ledger or self.group
        marks = self._inbox_class(ledger)
        self._caplog.clear()

        async def book(order: dict, record: holdfast.Record):
            if order["n"] == PARKED and self.parks:
                raise holdfast.ParkRecord
            try:
                if (not inbox or marks.begin(self.db, record)) and not bug(order["n"]):
                    row = (ledger, order["n"], *record[:3], datetime.now(UTC).timestamp())
                    self.db.execute(f"INSERT INTO booked VALUES {row}")
                    self.on_booked(order["n"])
                self.db.commit()
            finally:
                self.db.rollback()

        async def is_done():
            if running.done():
                running.result()
            if bus.worker_status.state.name != "WORKING":
                return False
            replays = [each for each in await bus.replays() if each.group == group and each.state != "done"]
            lags = await bus.lag(group, linearizable=True)
            return not replays and all(each.records <= each.parked for each in lags)

        async with holdfast.connect(self.endpoint) as bus:
            bus.subscriber(self.topic, group=group, ordering="key", dead_letter=self.dead, **options)(book)
            running = asyncio.create_task(bus.run(signals=False))
            try:
                await eventually(is_done, timeout=30, explain=lambda: self._caplog.text)
            finally:
                bus.stop()
                await running
        logged = re.search(r"to return to its position at this start: .* (position:\S+)", self._caplog.text)
        return logged and logged[1]

    async def run(self, line):
        """Run a command, agree to its question, and return all that it printed."""
        program, *words = shlex.split(line)
        assert program == "holdfast"
        printed = StringIO()
        with ExitStack() as stack:
            output = printed
            if words[-2:-1] == [">"]:
                *words, _, name = words
                output = stack.enter_context(Path(name).open("w"))
            with redirect_stdout(output), redirect_stderr(printed):
                status = await asyncio.to_thread(run, words + ["--yes"] * _asks(words))
        assert status == 0, (line, printed.getvalue())
        return printed.getvalue()

    async def follow(self, block, **values):
        """Run a block's commands. One that needs POSITION takes it from the output before, by default."""
        printed = ""
        for line in block.splitlines():
            found = re.findall(r"(?:--to|--from|--start) ((?:position|cut):\S+)", printed)
            position = {"POSITION": found[0]} if found else {}
            printed = await self.run(fill(line, **position | self.words | values))
        return printed

    async def undo(self, listed, mistake):
        """Run the undo commands of a list of changes, down to the latest change with the text ``mistake``."""
        changes = re.split(r"\n(?=\d)", listed)
        last = next(at for at, change in enumerate(changes) if mistake in change)
        for line in re.findall(r"undo: (holdfast .*)", "\n".join(changes[: last + 1])):
            await self.run(line)

    async def stored(self, topic):
        return [json.loads(it.value)["n"] async for it in self.bus.replay(topic, linearizable=True)]

    def booked(self, ledger=None):
        rows = self.db.execute(f"SELECT n FROM booked WHERE ledger = '{ledger or self.group}'").fetchall()
        self.db.rollback()
        return Counter(n for (n,) in rows)

    async def check(self, group=None, *, twice=(), **options):
        """Go on with new orders, release the parked one, and compare the ledger with what was published."""
        await self.publish(5)
        await self.work(group, **options)
        self.parks = False
        assert await self.bus.restore_parked(group or self.group) == 1
        await self.work(group, **options)
        assert self.booked(options.get("ledger")) == Counter([*self.published, *twice])
