"""Carries out the actions of the table, and notes what each gives up or repeats."""

from __future__ import annotations

import math
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from holdfast import Retry
from holdfast.errors import AlreadySettledError

from .history import Stop
from .table import BACKOFF, IN_LOADS, QUICK, RESTART, STEP_PAUSE, TIMEOUT
from .worker import DEAD, GROUP, id_of

REPLAY = "fix"
#: An action waits this many seconds for a record to act on.
_PATIENCE = 400.0
#: A load of this many retries has a pause, because only its first two steps follow each other at once.
_LONG_LOAD = 3
_UNITS = {"m": 60, "h": 3600}


def size_of(limit):
    """Return a limit as a number of records, per second or at once."""
    records, _, unit = str(limit).partition("/")
    return float(records) / _UNITS.get(unit, 1)


class Operator:
    """Has one method for each action. A method returns False if it found nothing to act on.

    Attributes:
        old_start, old_end: the cuts before and after the records that a replay reads.
        has_replay: the named replay exists.
    """

    def __init__(self, client, bus, history, workers, rng, publish_backlog):
        self._client, self._bus, self._history, self._workers, self._rng = client, bus, history, workers, rng
        self._mix, self._publish_backlog = history.mix, publish_backlog
        self.old_start = self.old_start_time = self.old_end = self.old_end_time = None
        self.has_replay = False

    async def act(self, name):
        if await getattr(self, name)() is False:
            self._history.unused.add(name)

    @asynccontextmanager
    async def _in_load(self, name):
        """With ``tiny_steps``, begin a load, and demand that the action in this block falls into it."""
        history, loads = self._history, self._history.loads
        if not self._mix.has("tiny_steps"):
            yield
            return
        retries = await self._await_retries()
        await self._kill_leader()
        await self._bus.advance(self._rng.uniform(0, max(retries - _LONG_LOAD, 0)) * STEP_PAUSE)
        before = loads.counts[IN_LOADS[name]]
        yield
        if loads.counts[IN_LOADS[name]] == before:
            history.unused.add(name)
            history.require(retries < _LONG_LOAD, f"load: {name} fell into no load of {retries} retries")

    async def _await_retries(self):
        """Wait for a worker, and for enough retries to make its load last. Return their number."""
        for _ in range(int(_PATIENCE / TIMEOUT)):
            if (retries := len(await self._client.retries(GROUP))) >= _LONG_LOAD and self._workers:
                return retries
            await self._bus.advance(RESTART / 2)
        return 0

    def _note(self, name):
        self._history.events.append((self._bus.clock.time(), name))

    def _note_stop(self, kind, items=None):
        self._history.stops.append(stop := Stop(kind, self._bus.clock.time(), items))
        return stop

    async def look(self):
        """Ask everything that an operator can ask about a group. No answer may be an error."""
        client, item = self._client, self._rng.choice(self._history.items)
        assert [it.name for it in await client.groups()] == [(await client.group(GROUP)).name]
        assert (await client.diagnose_group(GROUP)).in_words()
        assert str(await client.group_position(GROUP))
        await client.stuck_records(GROUP)
        await client.records_in_flight(GROUP)
        await client.find_record(item.topic, item.partition, item.offset)
        assert len(await client.replays(GROUP)) == self.has_replay

    async def set_limit(self, name, limit):
        if name == "replay.rate":
            await self._client.resume_replay(REPLAY, rate=size_of(limit) or math.inf)
        else:
            await self.change(**{name: limit or None})
            if 0 < size_of(limit) < size_of(self._mix.get(name, math.inf)):
                self._note_stop("limit")
        self._history.limits.append((self._bus.clock.time(), name, size_of(limit)))

    async def change(self, **changes):
        if changes.get("max_lease"):
            self._note("max_lease")  # A new limit recalls the records of a replay.
        await self._client.put_group(GROUP, replace((await self._client.group(GROUP)).definition, **changes))

    # -- named replays ------------------------------------------------------

    async def start_replay(self):
        mix = self._mix
        starts = {"cut": self.old_start, "time": self.old_start_time, None: "earliest"}
        options = {
            "end": self.old_end,
            "topics": "t.a",
            "where": "json.quarter != 0",
            "rate": mix.get("replay.rate"),
            "time_basis": "append",
        }
        options = {name: value for name, value in options.items() if mix.has(f"replay.{name}")}
        await self._client.start_replay(REPLAY, GROUP, start=starts[mix.get("replay.start")], **options)
        self.has_replay = True

    async def _await_deaf_call(self):
        """Wait until a replayed call has ignored its cancellation, so that the call outlives its replay."""
        handlings = self._history.handlings
        if self._history.deaf_kind == "fails_in_replay" and self._workers:
            await self._bus.wait_for(
                lambda: any(it.ignored_at < math.inf and not it.outcome for it in handlings), _PATIENCE
            )

    async def pause_replay(self):
        if not self.has_replay:
            return False
        await self._await_deaf_call()
        await self._client.pause_replay(REPLAY)
        await self._bus.settle()
        sent = len(self._history.deliveries)
        await self._bus.advance(TIMEOUT)
        went_on = any(it.is_replayed for it in self._history.deliveries[sent:])
        self._history.require(not went_on, "replay: a paused replay was delivered")
        await self._client.resume_replay(REPLAY)

    async def resume_replay(self):
        return self.has_replay and await self.set_limit("replay.rate", 0)

    async def cancel_replay(self):
        if not self.has_replay:
            return False
        await self._await_deaf_call()
        await self._client.cancel_replay(REPLAY)
        self.has_replay = False
        self._note("cancel_replay")

    # -- the group ----------------------------------------------------------

    async def put_group(self):
        """Change settings that no limit's own change covers, and revert them."""
        before = (await self._client.group(GROUP)).definition
        retry = (
            before.retry if self._mix.has("semantics=at_most_once") else Retry(before.retry.attempts, 9, 9)
        )
        await self.change(retry=retry, max_unacked=3)
        await self._bus.advance(2 * BACKOFF)
        await self._client.put_group(GROUP, before)
        after = (await self._client.group(GROUP)).definition
        self._history.require(after == before, f"definition: {before} was reverted to {after}")

    async def change_fair_by(self):
        """Add or remove ``fair_by`` while a record is parked, and then restore that record."""
        for _, place, item in await self._parked():
            # A group without tenants refuses their default of ``max_unacked``.
            most = self._mix.get("max_unacked", 1_000)
            await self.change(fair_by="" if self._mix.has("fair_by") else "tenant", max_unacked=most)
            await self._bus.advance(RESTART)
            self._restore([item])
            return await self._client.restore_parked(GROUP, [place])
        return False

    async def relax_leases(self):
        """Raise or lift the limits of leases for a while, and then tighten them under the running calls."""
        before = (await self._client.group(GROUP)).definition
        await self.change(max_lease=0 if self._mix.has("relax_leases=lifted") else 3_600, ack_timeout=90)
        await self._bus.advance(self._rng.uniform(0, 3 * TIMEOUT))
        await self.change(max_lease=before.max_lease, ack_timeout=before.ack_timeout)

    async def seek_group(self):
        async with self._in_load("seek_group"):
            await self._seek()

    async def _seek(self):
        self._note("seek_group")
        if self._mix.has("seek_group=back"):
            await self._client.seek_group(GROUP, None, self.old_end)
        elif self._mix.has("seek_group=append_time"):
            await self._client.seek_group(GROUP, None, self.old_end_time, time_basis="append")
        elif self._mix.has("seek_group=undone"):
            position = await self._client.group_position(GROUP)
            await self._client.seek_group(GROUP, None, "latest")
            await self._bus.advance(BACKOFF)
            self._note("seek_group")
            await self._client.seek_group(GROUP, None, position)
        elif self._mix.has("seek_group=restored") or self._mix.has("seek_group=back_restored"):
            position = replace(
                await self._client.group_position(GROUP), undo_id=self._rng.getrandbits(62) + 1
            )
            to = "latest" if self._mix.has("seek_group=restored") else self.old_end
            await self._client.seek_group(GROUP, None, to, undo_id=position.undo_id)
            await self._bus.advance(BACKOFF)
            self._note("seek_group")
            await self._client.seek_group(GROUP, None, position)
        else:
            await self._client.seek_group(GROUP, None, "latest")
            self._give_up(it for it in self._history.items if not it.is_old)

    async def delete_group(self):
        """Stop all workers, delete the group, and create it again at an earlier position."""
        definition, stopped = (await self._client.group(GROUP)).definition, []
        waits_until = self._bus.clock.time() + RESTART
        self._history.events.append((self._bus.clock.time(), "stop_workers"))
        while self._bus.members or self._bus.clock.time() <= waits_until:
            for worker in self._workers[:]:
                worker.stop()
                stopped.append(worker)
            await self._bus.advance(RESTART / 2)
            # A worker that has crashed meanwhile will be started again, and must be stopped too.
            waits_until = max([waits_until, *(at + RESTART for at in self._history.times_of("crash"))])
            if self._history.loads.under_way:
                # A member that ended without leaving counts until 1.5 s after the load.
                waits_until = self._bus.clock.time() + RESTART
        if self.has_replay:
            await self.cancel_replay()
        self._note("delete_group")
        await self._client.delete_group(GROUP)
        await self._client.create_group(GROUP, replace(definition, start=self.old_end))
        for worker in stopped:
            worker.successor()

    # -- single records -----------------------------------------------------

    def _give_up(self, items):
        for item in items:
            item.is_given_up = True

    def _restore(self, items):
        for item in items:
            item.restored_at = min(item.restored_at, self._bus.clock.time())

    async def _parked(self):
        """Wait for a parked record, and return a list with its entry and its item, or an empty list."""
        for _ in range(int(_PATIENCE / RESTART)):
            for entry in await self._client.retries(GROUP, parked=True, limit=1):
                place = entry.topic, entry.partition, entry.offset
                items = [it for it in self._history.items if (it.topic, it.partition, it.offset) == place]
                if items:
                    self._note("resolve")
                    return [(entry, place, items[0])]
            await self._bus.advance(RESTART)
        return []

    async def retry_record(self):
        for _, place, item in await self._parked():
            self._restore([item])
            return await self._client.retry_record(GROUP, place)
        return False

    async def discard_record(self):
        for _, place, item in await self._parked():
            self._give_up([item])
            return await self._client.discard_record(GROUP, place)
        return False

    async def dead_letter_record(self):
        for _, place, _ in await self._parked():
            return await self._client.dead_letter_record(GROUP, place)
        return False

    async def resolve_records(self):
        for entry, _, item in await self._parked():
            self._restore([item])
            return await self._client.resolve_records(GROUP, [entry], "retry")
        return False

    async def restore_parked(self):
        discard = self._mix.has("restore_parked=discard")
        for _, place, item in await self._parked():
            (self._give_up if discard else self._restore)([item])
            async with self._in_load("restore_parked"):
                return await self._client.restore_parked(GROUP, [place], discard=discard)
        return False

    async def skip_records(self):
        delivered = {it.item for it in self._history.deliveries}
        for item in reversed(self._history.items):
            if item.is_wanted and not item.is_given_up and item not in delivered:
                with suppress(AlreadySettledError):
                    # Both calls cancel a record that waits, but by different operations.
                    if item.offset % 2:
                        await self._client.skip_records(GROUP, item.topic, item.partition, [item.offset])
                    else:
                        await self._client.discard_record(GROUP, (item.topic, item.partition, item.offset))
                    return self._give_up([item])
        return False

    async def erase(self):
        victims = [it for it in self._history.items if it.key and not it.is_old]
        if self._mix.has("tiny_steps"):
            # An erase in a topic that the group excludes would not concern the load.
            victims = [it for it in victims if it.kind != "excluded"]
        victim = self._rng.choice(victims)
        items = [it for it in self._history.items if (it.topic, it.key) == (victim.topic, victim.key)]
        async with self._in_load("erase"):
            await self._remove("erase", items)

    # -- pauses and recalls -------------------------------------------------

    async def pause_group(self):
        began = self._bus.clock.time()
        await self._fill_prefetch()
        async with self._in_load("pause_group"):
            await self._client.pause_group(GROUP)
        stop = self._note_stop("pause")
        await self._hold()
        await self.look()
        stop.until = self._bus.clock.time()
        await self._check_wait(began)
        await self._client.resume_group(GROUP)

    async def _check_wait(self, since):
        """Check that a wait would not succeed during a call, and would blame no living worker for silence.

        The wait does not cover a call that has lost its record, as one from before ``since`` may have.
        """
        history, found = self._history, await self._client._get_in_flight(GROUP, None)
        # These workers never freeze, so only one that has died before an election can count as silent.
        may_be_silent = history.times_of("crash", "kill_worker", "deploy", "stop_workers")
        history.require(may_be_silent or not found.silent_members, f"wait: it names {found.silent_members}")
        is_covered = not self._mix.has("semantics=at_most_once", "max_lease")
        if is_covered and found.HasField("records") and not found.records:
            running = [it for it in history.handlings if it.began > since and not it.outcome]
            held = [it.item for it in running if it.ignored_at == math.inf]
            history.require(not held, f"wait: it would succeed during the calls of {held}")

    async def recall(self):
        items, kind = await self._fill_prefetch(), self._mix.get("recall")
        if kind == "rate":
            await self.set_limit("rate_limit", "4/h")
            await self._hold()
            await self.set_limit("rate_limit", self._mix.get("rate_limit", 0))
            if self._mix.has("leader_dies", "tiny_steps") and not self._mix.has("rate_limit"):
                # A leader that loads the group only now has never seen a limit, so it recalls nothing.
                self._history.stops[-1].until = self._bus.clock.time()
        else:
            await self._remove(kind, items)
            await self._hold()

    async def disturb(self, publish_victim):
        """Pause the group for a moment, or publish a record and take it away a moment later."""
        if self._mix.has("keeps=pausing"):
            self._note("short_pause")
            await self._client.pause_group(GROUP)
            await self._bus.advance(QUICK / 10)
            await self._client.resume_group(GROUP)
        else:
            victim = await publish_victim()
            await self._bus.advance(QUICK / 10)
            await self._remove("erase" if self._mix.has("keeps=erasing") else "discard", [victim])

    async def _fill_prefetch(self):
        items = await self._publish_backlog()
        await self._bus.advance(self._rng.uniform(0, 2 * QUICK))
        if self._mix.has("leader_dies=before"):
            await self._kill_leader()
        return items

    async def _hold(self):
        if self._mix.has("leader_dies=after"):
            await self._kill_leader()
        # The longest time outlasts ``ack_timeout`` and ``max_lease``, and the shortest ends during a call.
        await self._bus.advance(self._rng.choice((QUICK / 4, RESTART, RESTART, 2 * TIMEOUT)))

    async def _remove(self, kind, items):
        """Take all records of one key away from the group."""
        client, topic, key = self._client, items[0].topic, items[0].key.decode()
        self._give_up(items)
        self._note(kind)
        if kind == "erase":
            await client.erase(topic, key)
        elif kind == "withdraw":
            with TemporaryDirectory() as folder:
                file, where = Path(folder, "saved.ndjson"), f"key == {key!r}"
                await client.withdraw(topic, start="earliest", end="latest", where=where, save=file)
        elif kind == "discard":
            for item in items:
                with suppress(AlreadySettledError):
                    await client.discard_record(GROUP, (topic, item.partition, item.offset))
        else:
            where = (await client.group(GROUP)).definition.where
            await self.change(where=" && ".join(filter(None, (where, f"key != {key!r}"))))
        self._note_stop(kind, items)

    # -- dead letters -------------------------------------------------------

    async def _letters(self):
        await self._bus.wait_for(lambda: self._bus.dead_letters(DEAD), _PATIENCE)
        return [self._history.items[id_of(it.value)] async for it in self._client.dead_letters(DEAD)]

    async def redrive_dead_letters(self):
        items = await self._letters()
        for item in items:
            item.is_moved = True
            # The forced redrive of a replay's dead letter is a live record, even if it precedes the start.
            item.is_wanted |= item.kind == "early"
        await self._client.redrive_dead_letters(DEAD, force=True)
        return bool(items)

    async def discard_dead_letters(self):
        items = await self._letters()
        await self._client.discard_dead_letters(DEAD)
        self._history.require(not self._bus.dead_letters(DEAD), "dead letters: a discarded one is listed")
        return bool(items)

    # -- faults -------------------------------------------------------------

    async def _a_worker(self):
        await self._bus.wait_for(lambda: self._workers, _PATIENCE)
        return self._rng.sample(self._workers, min(len(self._workers), 1))

    async def deploy(self):
        for worker in await self._a_worker():
            self._note("deploy")
            worker.stop()
            return worker.successor()
        return False

    async def kill_worker(self):
        for worker in await self._a_worker():
            return worker.kill("kill_worker")
        return False

    async def change_leader(self):
        async with self._in_load("change_leader"):
            await self._kill_leader()

    async def _kill_leader(self):
        self._note("change_leader")
        self._bus.restart_broker()
