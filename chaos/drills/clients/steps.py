"""Takes the program through the steps of the drill, and records the history."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import holdfast
from holdfast.chaos.drills.clients.gateway import Gateway
from holdfast.chaos.drills.clients.history import REPLAY, History, ProgramError, Record, Step
from holdfast.chaos.drills.clients.judge import LEASE_SECONDS, pauses
from holdfast.chaos.drills.clients.program import Copies
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.processes import LocalCluster
from holdfast.common.members import Address
from holdfast.rpc.node.caller import Port

PROGRAM_LOG = "program.log"
_TOPIC, _GROUP, _IDENTITY = "orders", "billing", "client"
_KEYS = ("ada", "bob", "cyd", "dee")
#: With this ack timeout, a lease outlasts an attempt that waits for a frozen broker.
_FAULT_LEASE_SECONDS = 8.0
#: Brokers allow no longer ack timeout.
_LONGEST_LEASE_SECONDS = 86_400.0
#: So many records make a client that takes the brokers in turn call each of them.
_RECORDS_OF_STEP = 4
_TICK_SECONDS = 0.1
#: At this rate, the named replay is still running when the leader dies.
_REPLAY_RATE = 10


@dataclass(frozen=True, slots=True)
class Options:
    """Holds the options of the command, whose help describes them."""

    command: Sequence[str]
    secure: bool
    balancer: bool
    replays: bool
    max_pause: float
    patience: float


async def perform(options: Options, directory: Path, say: Callable[[str], None]) -> History:
    """Run the drill, with the brokers' data and all logs in ``directory``.

    Raises:
        ProgramError: the program did not get through the steps.
    """
    cluster = LocalCluster(directory, cluster_id="drill", secure=options.secure)
    async with AsyncExitStack() as stack:
        stack.enter_context(cluster)
        files = cluster.security.client_files() if options.secure else {}
        bus = await stack.enter_async_context(
            holdfast.connect(
                cluster.endpoints, ca=files.get("ca"), cert=files.get("cert"), key=files.get("key")
            )
        )
        drill = _Drill(options, directory, cluster, bus, say)
        stack.callback(drill.gateway.close)
        stack.push_async_callback(drill.copies.close)
        try:
            await drill.run()
        except ProgramError as error:
            raise ProgramError(f"While the drill {drill.step.value}, the program {error}.") from error
        return drill.history


class _Drill:
    def __init__(
        self,
        options: Options,
        directory: Path,
        cluster: LocalCluster,
        bus: holdfast.Client,
        say: Callable[[str], None],
    ) -> None:
        self._options, self._directory, self._say = options, directory, say
        self._cluster, self._bus = cluster, bus
        port = (Port.TLS if options.secure else Port.PLAIN).value
        brokers = cluster.brokers.items()
        self.gateway = Gateway({node: Address.parse(it.client_address).port + port for node, it in brokers})
        self.history = History()
        self.copies = Copies(options.command, self.history, directory / PROGRAM_LOG)
        self.step = Step.START

    async def run(self) -> None:
        await self._bus.create_topic(_TOPIC, partitions=2, idempotency_ttl_ms=3_600_000)
        await self._define_group(_FAULT_LEASE_SECONDS)
        environment = await self._environment()
        await self._start_copy(0, environment)
        await self._serve()
        await self._drain()

        # The program may publish through one broker and consume through another, so each one freezes.
        for follower in (await self._followers_first())[:-1]:
            await self._freeze(Step.FREEZE_FOLLOWER, follower)
        await self._freeze(Step.FREEZE_LEADER, await self._leader())
        await self._lose_answers()
        await self._kill_leader()

        self._begin(Step.UPDATE)
        await self._define_group(LEASE_SECONDS)
        await self._serve()
        await self._start_copy(1, environment)
        await self._fail()
        await self._outlast_lease()
        await self._stop()
        async for record in self._bus.replay(_TOPIC, linearizable=True):
            key, value = (each.decode(errors="replace") for each in (record.key or b"", record.value))
            self.history.stored.append((key, value))

    async def _environment(self) -> dict[str, str]:
        # A client that takes the addresses in turn then meets each freeze.
        nodes = await self._followers_first()
        pools = [nodes] if self._options.balancer else [[node] for node in nodes]
        addresses = [await self.gateway.listen(pool) for pool in pools]
        environment = {"HOLDFAST_ENDPOINTS": ",".join(addresses), "TOPIC": _TOPIC, "GROUP": _GROUP}
        if self._options.secure:
            await self._bus.allow(_IDENTITY, "publish", "*")
            await self._bus.allow(_IDENTITY, "consume", "*")
            token = self._directory / "token"
            token.write_text(await self._bus.create_token(_IDENTITY) + "\n")
            authority = self._cluster.security.client_files()["ca"]
            environment |= {"HOLDFAST_CA": authority, "HOLDFAST_TOKEN_FILE": str(token)}
        return environment

    async def _define_group(self, ack_timeout: float) -> None:
        retry = holdfast.Retry(initial=0.1, multiplier=1)
        definition = holdfast.GroupDefinition(
            topics=[_TOPIC], ordering="key", retry=retry, ack_timeout=ack_timeout
        )
        await self._bus.put_group(_GROUP, definition)

    async def _start_copy(self, copy: int, environment: dict[str, str]) -> None:
        defined = (await self._bus.group(_GROUP)).definition
        await self.copies.start(environment)
        self._give("first", copy=copy)
        await self._drain()
        if (await self._bus.group(_GROUP)).definition != defined:
            raise ProgramError("replaced the group's options. Send a definition, and do not call PutGroup")

    async def _freeze(self, step: Step, node: str) -> None:
        self._begin(step)
        broker = self._cluster.brokers[node]
        broker.pause()
        await self._serve()
        broker.resume()
        await self._drain()

    async def _lose_answers(self) -> None:
        self._begin(Step.LOSE_ANSWERS)
        # A client that waits for the leases of a lost response must exceed the longest pause.
        await self._define_group(min(self._options.max_pause + _FAULT_LEASE_SECONDS, _LONGEST_LEASE_SECONDS))
        stored = await self._count_stored()
        self.gateway.lose_answers()
        first, *_ = [self._give(_KEYS[0]) for _ in range(_RECORDS_OF_STEP)]
        async for _ in self._ticks():
            if first.published or await self._count_stored() > stored:
                break
        await asyncio.sleep(2 * _TICK_SECONDS)  # A waiting Receive gets the record, and loses its answer too.
        self.gateway.cut()
        await self._drain()
        await self._define_group(_FAULT_LEASE_SECONDS)

    async def _kill_leader(self) -> None:
        self._begin(Step.KILL_LEADER)
        leader = self._cluster.brokers[await self._leader()]
        if self._options.replays:
            await self._start_replay()
        leader.kill()
        await self._serve()
        await self._drain()
        if self._options.replays:
            async for _ in self._ticks():
                if (await self._bus.replay_info(REPLAY)).state == "done":
                    break

    async def _start_replay(self) -> None:
        """Replay all records so far, and wait until the program has got the first one."""
        self.history.to_replay = list(self.history.records)
        await self._bus.start_replay(REPLAY, _GROUP, start="earliest", rate=_REPLAY_RATE)
        async for _ in self._ticks():
            if self.history.replayed:
                return

    async def _fail(self) -> None:
        self._begin(Step.FAIL)
        for key, milliseconds, failures in zip(_KEYS, (0, 0, 800), (1, 2, 0), strict=False):
            self._give(key, milliseconds, failures)
            self._give(key)
        await self._drain()

    async def _outlast_lease(self) -> None:
        self._begin(Step.OUTLAST_LEASE)
        record = self._give(_KEYS[0], int(LEASE_SECONDS + 2) * 1000)
        async for _ in self._ticks():
            if record.finished:
                break
        if len(record.runs) > 1:
            # Without extensions, the copies would take the record from each other forever.
            await self._bus.seek_group(_GROUP, _TOPIC, "latest")
        await self._drain()

    async def _stop(self) -> None:
        self._begin(Step.STOP)
        slow, last = self._give(_KEYS[0], 2000), self._give(_KEYS[0])
        async for _ in self._ticks():
            if slow.runs and last.published:
                break
        self.history.exit_status = await self.copies.stop(slow.runs[0].copy, self._options.patience)
        await self._drain()

    async def _serve(self) -> None:
        """Give records steadily until enough new ones are handled, or a pause has exceeded its limit."""
        new: list[Record] = []
        async for _ in self._ticks():
            finished = sum(each.finished is not None for each in new)
            waits = [
                seconds for seconds, _, step in pauses(self.history, time.monotonic()) if step is self.step
            ]
            if finished >= _RECORDS_OF_STEP or max(waits, default=0) > self._options.max_pause + 1:
                return
            if sum(each.published is None for each in new) < 2 and len(new) - finished < 2 * len(_KEYS):
                new.append(self._give(_KEYS[len(new) // 2 % len(_KEYS)]))

    async def _drain(self) -> None:
        """Wait until the program has published all records, and the group has settled them."""
        async for _ in self._ticks():
            if all(each.published for each in self.history.records.values()):
                lags = await self._bus.lag(_GROUP, linearizable=True)
                if not any(lag.records for lag in lags):
                    return

    async def _ticks(self) -> AsyncIterator[None]:
        """Yield regularly while the program runs and finishes new records."""
        records = self.history.records.values()
        progress = Progress(self._options.patience)
        while not progress.has_stalled(
            sum(each.finished is not None for each in records) + len(set(self.history.replayed))
        ):
            self.copies.check()
            yield
            await asyncio.sleep(_TICK_SECONDS)
        raise ProgramError(f"made no progress for {self._options.patience:g} s: {self.history.awaited()}")

    def _begin(self, step: Step) -> None:
        self.step = step
        self._say(f"step {list(Step).index(step)} of {len(Step) - 1}: {step.name.lower().replace('_', ' ')}")

    def _give(self, key: str, milliseconds: int = 0, failures: int = 0, copy: int = 0) -> Record:
        record = self.history.add(key, self.step, time.monotonic(), milliseconds, failures)
        self.copies.give(copy, record)
        return record

    async def _leader(self) -> str:
        return await asyncio.to_thread(self._cluster.wait_leader)

    async def _followers_first(self) -> list[str]:
        leader = await self._leader()
        return sorted(self._cluster.brokers, key=lambda node: node == leader)

    async def _count_stored(self) -> int:
        return sum(lag.end for lag in await self._bus.lag(_GROUP, linearizable=True))
