"""Runs the drill ``fleet-upgrade``, by the manual's commands. ``chaos/drills.md`` explains its steps."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import chain
from pathlib import Path

import msgspec

import holdfast
from holdfast.chaos import released
from holdfast.chaos.broker_process import BrokerProcess
from holdfast.chaos.drills.fleet import FleetDrill, add_examples, read_shape
from holdfast.chaos.drills.procedure import operating, until_none_left
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.drills.variables import read_number
from holdfast.chaos.fleet.control import Fleet, running_fleet
from holdfast.chaos.fleet.judge import judge_upgrade, repeats
from holdfast.chaos.fleet.messages import Event
from holdfast.chaos.fleet.on_holdfast import create_topics, outbox_key
from holdfast.cluster.levels import LATEST
from holdfast.errors import DeadlineExceededError

_OLD_LEVEL = released.LEVEL_OF[released.LAST_RELEASE]
_RATE = 20
#: Publishers 1 and 26 have outboxes, and the releases take turns, so each release gets one.
_FEWEST_PUBLISHERS = 27
#: The fleet runs undisturbed for this long between two steps.
_CALM_SECONDS = 3.0
_STATUS_SECONDS = 30.0
_KEYS_TOPIC = "repeated-keys"


class FleetUpgrade(Drill):
    name = "fleet-upgrade"
    summary = "a fleet of two releases goes through an upgrade, a rollback, a new broker and a restore"
    needs = frozenset({"local"})
    plan = FleetDrill.plan
    limit_seconds = None

    def __init__(self) -> None:
        self._shape = read_shape(_FEWEST_PUBLISHERS)
        self._rate = read_number(os.environ, "DRILL_RATE", _RATE, 1)

    def find_releases(self) -> None:
        self._old = released.source(released.LAST_RELEASE)

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        assert isinstance(target, LocalTarget)
        for node in target.nodes:
            target.broker(node).release = self._old
        yield

    async def run(self, scene: Scene) -> None:
        await scene.until_level(_OLD_LEVEL)
        bus = await scene.load.connect()
        await create_topics(bus, self._shape)
        await bus.create_topic(_KEYS_TOPIC, partitions=1, idempotency_ttl="1h")
        endpoints = list(scene.target.endpoints.values())
        async with running_fleet(
            self._shape, endpoints, scene.directory, seed=scene.load.seed, releases=[self._old, None]
        ) as fleet:
            scene.say(f"the fleet runs at {self._rate} events a second: {self._shape}")
            upgrade = Upgrade(scene, bus, fleet, self._old, self._rate)
            for part in (upgrade.take_steps, fleet.finish):
                try:
                    await part()
                except DeadlineExceededError as error:  # The judge then names the events that are left.
                    scene.require(False, "fleet-recovers", str(error))
            await upgrade.report()


class Upgrade:
    """Takes a cluster of the last release through the drill's steps, as its operator would."""

    def __init__(self, scene: Scene, bus: holdfast.Client, fleet: Fleet, old: Path, rate: int) -> None:
        assert isinstance(scene.target, LocalTarget)
        self._scene, self._target = scene, scene.target
        self._bus, self._fleet, self._old, self._rate = bus, fleet, old, rate
        self._founders = list(scene.target.nodes)
        self._backup = shlex.quote(str(scene.directory / "backup"))
        #: The release of the operator's command. None is this checkout.
        self._command_of: Path | None = self._old
        self._keys: list[bytes] = []
        self._has_backup = False

    async def take_steps(self) -> None:
        """Take all steps, with a backup before each of them."""
        await self._start_events()
        upgrade = partial(self._roll, None)
        roll_back = partial(self._roll, self._old)
        await self._check()
        for step in (upgrade, roll_back, upgrade, self._raise_level, self._replace_leader, self._restore):
            await self._back_up()
            await step()
            await self._check()

    async def report(self) -> None:
        """Read all topics, and add the verdict and the figures to the scene."""
        ledger = self._fleet.ledger
        stored = [
            msgspec.json.decode(record.value, type=Event)
            for topic in ledger.shape.readers
            async for record in self._bus.replay(topic, linearizable=True)
        ]
        kinds = add_examples(self._scene, judge_upgrade(ledger, stored))
        self._scene.facts |= {
            "events": len(ledger.events),
            "events_lost": kinds["lost-event"],
            "records_missing": kinds["missing-record"],
            "records_doubled": kinds["doubled-record"],
            "reordered": kinds["reordered-event"],
            "repeated_calls": kinds["repeated-call"],
            "client_lag_s": round(ledger.longest_lag(), 2),
        }

    async def _roll(self, release: Path | None) -> None:
        """Restart each broker on a release, the leader last, and then install that release's command."""
        target, highest = self._target, _OLD_LEVEL if release else LATEST
        for node in [*await target.followers(), await target.leader()]:
            with self._scene.fault("restart", node, "on the old release" if release else "on this release"):
                await target.stop(node)
                target.broker(node).release = release
                await target.start(node)
                await self._run("cluster status --wait --timeout 2m")
        self._command_of = release
        statuses = [await asyncio.to_thread(target.status, node, _STATUS_SECONDS) for node in target.nodes]
        levels = {each and (each.level, each.highest_level) for each in statuses}
        detail = f"the brokers report these levels and highest levels: {levels}"
        self._scene.require(levels == {(_OLD_LEVEL, highest)}, "level-waits", detail)

    async def _raise_level(self) -> None:
        with self._scene.fault("upgrade", "all", f"to feature level {LATEST}"):
            await self._run("cluster upgrade")
            await self._scene.until_level(LATEST)

    async def _replace_leader(self) -> None:
        """Kill the leader, put a new broker in its place, and let that broker lead."""
        target, leader = self._target, await self._target.leader()
        with self._scene.fault("lose", leader, "the leader dies for good"):
            await target.kill(leader)
            broker = await target.newcomer()
            await self._run(f"cluster replace {leader} {_member(broker)}")
            target.admit(broker.node_id)
            await target.dismiss(leader)
            await self._fleet.catch_up()
            # A backup reads from a follower. If the new broker lacks the older log, its backup would be full.
            await self._run(f"cluster lead {broker.node_id}")

    async def _restore(self) -> None:
        """Replace the whole cluster with its backup, at an address that the running clients know."""
        scene, target = self._scene, self._target
        # A restore loses what came after the backup, so the last backup must find the clients at rest.
        await self._come_to_rest()
        await self._back_up()
        await self._run(f"backup verify {self._backup}")
        first = target.broker(next(node for node in target.nodes if node in self._founders))
        with scene.fault("restore", "all", f"as {first.node_id}, with two new brokers", recovers=False):
            await asyncio.gather(*map(target.kill, target.nodes))
            for node in set(target.nodes) - {first.node_id}:
                await target.dismiss(node)
            target.place(first.node_id, scene.directory / "restored")
            data_dir = shlex.quote(str(first.data_dir))
            await self._run(f"restore {self._backup} --data-dir {data_dir} --node-id {first.node_id}")
            del first.env["HOLDFAST_MEMBERS"]
            await target.start(first.node_id)
            await target.until_serving(first.node_id)
            await scene.load.add_publisher("restored", scene.load.plan.single_rate)
            await self._fleet.catch_up()
            await self._start_events()
            added = [await target.newcomer() for _ in range(2)]
            await self._run(f"cluster add {' '.join(map(_member, added))}")
            for broker in added:
                target.admit(broker.node_id)
        await scene.until_level(LATEST)

    async def _back_up(self) -> None:
        """Add to the backup. Only the first run may be full, because a restore begins at a full one."""
        point = json.loads(await self._run(f"backup {self._backup} --json"))
        detail = f"the backup at log index {point['index']} is full"
        self._scene.require(not (self._has_backup and point["tables"]), "backup-spans-upgrade", detail)
        self._has_backup = True

    async def _check(self) -> None:
        """Let the fleet catch up and run for a while, and then check the keys and the brokers' copies."""
        await self._fleet.catch_up()
        self._scene.say(f"the fleet has caught up; {len(list(repeats(self._fleet.ledger)))} repeats so far")
        await self._scene.settle(_CALM_SECONDS)
        await self._repeat_keys()
        await self._compare_digests()

    async def _start_events(self) -> None:
        await self._fleet.start_jobs()
        await self._fleet.set_rate(self._rate)

    async def _come_to_rest(self) -> None:
        """Stop publishing, and wait until the brokers have stored the acknowledgement of each event."""
        await self._scene.load.stop_publishing()
        await self._scene.until_drained()
        await self._fleet.finish()
        ledger = self._fleet.ledger

        async def unsettled() -> int:
            groups = [await self._bus.group(each.name) for each in chain(*ledger.shape.readers.values())]
            return len(ledger.calls) - sum(each.floor for group in groups for each in group.partitions)

        await until_none_left("unsettled events", unsettled)

    async def _repeat_keys(self) -> None:
        """Publish with a new key of each kind and with all earlier keys, as a relay does after a crash."""
        self._keys += [outbox_key(), uuid.uuid4().bytes]
        acks = [await self._bus.publish(_KEYS_TOPIC, b"", idempotency_key=key) for key in self._keys]
        offsets = [ack.offset for ack in acks]
        detail = f"the keys, from the oldest on, have the offsets {offsets}"
        self._scene.require(offsets == list(range(len(acks))), "old-keys-stay", detail)

    async def _compare_digests(self) -> None:
        """Repeat this release's comparison while writes prevent it. The command fails if copies differ."""

        async def busy() -> int:
            async with operating(self._scene) as operator:
                return int(json.loads(await operator.run("cluster digest --json"))["verdict"] != "equal")

        await until_none_left("comparisons of digests", busy)

    async def _run(self, line: str) -> str:
        variables = released.environment(self._command_of) if self._command_of else {}
        async with operating(self._scene, **variables) as operator:
            return await operator.run(line)


def _member(broker: BrokerProcess) -> str:
    """Return a broker as ``holdfast cluster add`` takes it."""
    return f"{broker.node_id}={broker.client_address}/{broker.peer_address.rpartition(':')[2]}"
