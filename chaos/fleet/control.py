"""Starts the processes of a fleet's clients, and gives them orders."""

from __future__ import annotations

import asyncio
import math
import os
import sys
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from holdfast.chaos import released
from holdfast.chaos.fleet import messages
from holdfast.chaos.fleet.ledger import Ledger
from holdfast.chaos.fleet.messages import ORDER_SECONDS, Answer, Note, Order, Plan
from holdfast.chaos.fleet.shape import Shape
from holdfast.chaos.keeper import Keeper
from holdfast.errors import DeadlineExceededError, InternalError

#: With more members in one process, a change of leader would make its event loop late.
_MEMBERS_OF_PROCESS = 150
#: A deploy replaces a quarter of the workers at a time, as Kubernetes does by default.
_WAVES = 4
#: An event counts as lost if no waiting event has been handled for this long.
_STALL_SECONDS = 45.0
_POLL_SECONDS = 0.1
_NOTES = msgspec.json.Decoder(list[Note | Answer])


class Fleet:
    """Controls the clients. ``running_fleet`` makes one.

    Attributes:
        ledger: gets the clients' notes.
        rate: the events a second that are being published.
    """

    def __init__(self, shape: Shape, processes: Sequence[Process], log: Path) -> None:
        self.ledger = Ledger(shape)
        self.rate = 0.0
        self.pids = [process.pid for process in processes]
        self._processes, self._log = processes, log
        self._workers, self._version = list(range(len(shape.workers))), 1
        #: Gets the answer of each process, or None if it has ended.
        self._answers: asyncio.Queue[Answer | None] = asyncio.Queue()

    async def start(self) -> None:
        """Start all clients, and wait until each group has handled a first event."""
        await self._order(messages.StartWorkers(self._workers, self._version))
        await self.await_members()
        await self._order(messages.StartPublishers())
        await self.catch_up()

    async def set_rate(self, rate: float, *, to_outboxes: bool = False) -> None:
        """Publish this many events a second from now on, not counting the jobs.

        Args:
            to_outboxes: all publishers commit these events to outboxes, and so need no broker.
        """
        self.rate = rate
        await self._order(messages.SetRate(rate, to_outboxes))

    async def await_members(self) -> None:
        """Wait until each worker is in all its groups."""
        await self._order(messages.AwaitMembers())

    async def start_jobs(self) -> None:
        """Keep most members of the jobs' groups busy from now on."""
        await self._order(messages.SetJobs(flowing=True))

    async def deploy(self, grace: float) -> None:
        """Replace all workers in waves. An old worker stops when its successor is in its groups."""
        for wave in range(_WAVES):
            numbers = self._workers[wave::_WAVES]
            await self._order(messages.StartWorkers(numbers, self._version + 1))
            await self.await_members()
            await self._order(messages.StopWorkers(numbers, self._version, grace))
        self._version += 1

    async def catch_up(self, *, with_jobs: bool = False) -> None:
        """Wait until the events that were due by now are handled, and all workers are in their groups.

        Raises:
            DeadlineExceededError: some of these events are no longer being handled.
        """
        now, fewest, deadline = time.monotonic(), math.inf, math.inf
        await self._order(messages.AwaitPublishes())
        while left := [
            (group, event)
            for group, event in self.ledger.unhandled
            if event.due <= now and (with_jobs or not event.job_seconds)
        ]:
            if len(left) < fewest:
                fewest, deadline = len(left), time.monotonic() + _STALL_SECONDS
            elif time.monotonic() > deadline:
                raise DeadlineExceededError(
                    f"{len(left)} events have waited in vain for {_STALL_SECONDS:g} s, such as {left[0]}"
                )
            await asyncio.sleep(_POLL_SECONDS)
        await self.await_members()

    async def finish(self) -> None:
        """Publish nothing more, cut the jobs short, and wait until everything is handled."""
        await self.set_rate(0)
        await self._order(messages.SetJobs(flowing=False))
        await self.catch_up(with_jobs=True)

    def forget(self) -> None:
        """Begin a new ledger, which keeps only the clients' errors. No event may be under way."""
        failures, self.ledger = self.ledger.failures, Ledger(self.ledger.shape)
        self.ledger.failures = failures

    async def _order(self, order: Order) -> None:
        """Have all processes carry out an order.

        Raises:
            InternalError: a process has ended.
            DeadlineExceededError: a process takes too long.
        """
        for process in self._processes:
            assert process.stdin is not None
            if process.returncode is None:
                process.stdin.write(msgspec.json.encode(order) + b"\n")
        answers = []
        for _ in self._processes:
            # A process gives up by itself, unless its event loop hangs.
            if (answer := await asyncio.wait_for(self._answers.get(), 2 * ORDER_SECONDS)) is None:
                tail = "\n".join(self._log.read_text(errors="replace").splitlines()[-15:])
                raise InternalError(f"a process of the fleet has ended:\n{tail}")
            answers.append(answer.is_done)
        if not all(answers):
            raise DeadlineExceededError(f"the order {type(order).__name__} took over {ORDER_SECONDS:g} s")

    async def listen(self, process: Process) -> None:
        """Take a process's notes until it ends."""
        assert process.stdout is not None
        try:
            while (line := await process.stdout.readline()).endswith(b"\n"):
                for note in _NOTES.decode(line):
                    if isinstance(note, Answer):
                        self._answers.put_nowait(note)
                    else:
                        self.ledger.add(note)
        finally:
            self._answers.put_nowait(None)


@asynccontextmanager
async def running_fleet(
    shape: Shape,
    endpoints: Sequence[str],
    directory: Path,
    *,
    seed: int = 0,
    clients: str = "holdfast.chaos.fleet.on_holdfast",
    releases: Sequence[Path | None] = (None,),
    has_keys: bool = False,
) -> AsyncIterator[Fleet]:
    """Run a fleet on existing topics, and kill its processes when the block ends.

    Args:
        directory: gets the outboxes, and the clients' log.
        clients: the module that implements the workers and publishers.
        releases: the trees whose clients they use, or None for this checkout. Workers and publishers take
            the releases in turn, by their numbers.
        has_keys: see ``Plan``.
    """
    count = max(math.ceil(shape.members / _MEMBERS_OF_PROCESS), (os.cpu_count() or 1) // 2)
    count += -count % len(releases)
    command = [sys.executable, "-P", str(Path(__file__).with_name("launcher.py")), clients]
    log, keeper = directory / "fleet.log", Keeper()
    processes: list[Process] = []
    listeners: list[asyncio.Task[None]] = []
    try:
        with log.open("ab") as errors:
            for number in range(count):
                plan = Plan(shape, list(endpoints), str(directory), seed, number, count, has_keys)
                release = releases[number % len(releases)]
                process = await asyncio.create_subprocess_exec(
                    *command,
                    msgspec.json.encode(plan),
                    stdin=PIPE,
                    stdout=PIPE,
                    stderr=errors,
                    env=os.environ | (released.environment(release) if release else {}),
                    limit=64 << 20,
                    start_new_session=True,
                )
                processes.append(process)
                keeper.keep(each.pid for each in processes)
        fleet = Fleet(shape, processes, log)
        listeners += [asyncio.create_task(fleet.listen(process)) for process in processes]
        await fleet.start()
        yield fleet
    finally:
        keeper.close()
        for process in processes:
            await process.wait()
        await asyncio.gather(*listeners)
