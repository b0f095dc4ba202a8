"""Calls that need many cold rows do not begin anew for each of them."""

from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from holdfast import GroupDefinition
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.runtime.loading import Loading
from holdfast.storage import journal, partitions
from holdfast.storage.damage import damaged_row
from holdfast.storage.port import Table
from tests.support.cold_mode import MAX_RESTARTS, all_cold
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

#: A call that restarts for each of this many rows is a fault.
MANY = 2 * MAX_RESTARTS
START = datetime.now(UTC) - timedelta(hours=1)
MIDDLE = START + timedelta(seconds=MANY)


@pytest.fixture
def cold():
    with all_cold() as mode:
        yield mode
    mode.check()
    assert mode.refusals


@pytest.fixture
async def bus(cold, tmp_path):
    async with secured(tmp_path) as cluster:
        yield cluster.admin


async def fill_trail(bus):
    await bus.create_topic("traffic")
    for days in range(1, MANY + 1):
        await bus.change_topic("traffic", retention=f"{days}d")


async def fill_partitions(bus):
    """Publish two rounds of single records over many partitions."""
    await bus.create_topic("wide", partitions=2 * MANY)
    for number in range(2 * MANY):
        await bus.publish(
            "wide", b'{"n": 1}', f"k{number % MANY}", timestamp=START + timedelta(seconds=number)
        )


async def test_a_search_reads_each_change_of_a_cold_trail_once(bus, monkeypatch):
    def counting(reader, row, **options):
        batch = read_batch(reader, row, **options)
        reads[row.base_offset] += 1
        return batch

    await bus.create_topic("billing")
    await fill_trail(bus)
    reads, read_batch = Counter(), partitions.read_batch
    monkeypatch.setattr(partitions, "read_batch", counting)
    assert [it.action for it in await bus.changes("billing")] == ["create topic"]
    assert len(reads) > MANY
    assert set(reads.values()) == {1}


async def test_a_search_has_a_damaged_change_repaired_and_goes_on_in_a_thread(bus, monkeypatch):
    def damaged(reader, row, **options):
        batch = read_batch(reader, row, **options)
        if row.base_offset == MANY - 5 and not repairs:
            raise damaged_row(Table.JOURNAL, journal.row_key(row.log_index))
        return batch

    async def repair(self, damage, timeout, needed):
        repairs.append(damage)
        return True

    await fill_trail(bus)
    repairs, read_batch = [], partitions.read_batch
    monkeypatch.setattr(partitions, "read_batch", damaged)
    monkeypatch.setattr(EngineBridge, "repair", repair)
    assert len(await bus.changes("traffic")) == MANY + 1
    assert len(repairs) == 1


async def test_a_read_that_restarts_for_each_change_is_noticed(cold, bus, monkeypatch):
    async def look_up(self, lookups):
        def read():
            with self._store.read() as reader:
                return lookups(reader)

        return await self.read(read)

    await fill_trail(bus)
    monkeypatch.setattr(Loading, "look_up", look_up)
    await bus.changes("traffic")
    assert f"restarted more than {MAX_RESTARTS} times" in cold.faults.pop()


async def test_a_refusal_that_only_the_clients_retry_hides_is_noticed(cold, bus, monkeypatch):
    async def look_up(self, lookups):
        monkeypatch.undo()
        with self._store.read() as reader:
            return lookups(reader)

    await bus.create_topic("billing")
    monkeypatch.setattr(Loading, "look_up", look_up)
    assert await bus.changes("billing")
    assert "has reached a client" in cold.faults[0]
    cold.faults.clear()


async def test_readers_of_many_partitions(bus):
    await fill_partitions(bus)
    cut = await bus.cut()
    assert len([it async for it in bus.replay("wide", start=MIDDLE, end=cut)]) == MANY
    assert len([it async for it in bus.replay(["wide"], start=MIDDLE, time_basis="record")]) == MANY
    assert await bus.find_records("wide", key="k1")
    assert len(await bus.digest("wide")) == 2 * MANY
    assert (await bus.test_route("wide")).matches == 2 * MANY
    await bus.set_schema("wide", dict[str, int])
    assert (await bus.check_schema("wide")).ok


async def test_a_group_of_many_partitions(bus):
    await fill_partitions(bus)
    await bus.create_group("g", GroupDefinition(topics=["wide"], start=MIDDLE, time_basis="record"))
    assert sum(it.records for it in await bus.lag("g")) == MANY
    position = await bus.group_position("g")
    for start in ("earliest", MIDDLE, position):
        await bus.seek_group("g", None if start is position else "wide", start, time_basis="record")
    assert await bus.diagnose_group("g") is not None
    assert await bus.stuck_records("g") == []
    assert [it.name for it in (await bus.summary()).groups] == ["g"]
    await bus.start_replay("fix", "g", start="earliest", end=MIDDLE)
    assert [await bus.replay_info("fix")] == await bus.replays()


async def test_dead_letters_of_many_partitions(bus):
    await fill_partitions(bus)
    await bus.create_topic("dead")
    definition = GroupDefinition(topics=["wide"], start="earliest", dead_letter="dead")
    await bus.create_group("g", definition)
    async with bus.join("g") as member:
        records = aiter(member)
        for _ in range(2 * MANY):
            (await anext(records)).reject("bad")
    assert len([it async for it in bus.dead_letters("dead")]) == 2 * MANY
    assert (await bus.redrive_dead_letters("dead", force=True)).redriven == 2 * MANY


async def test_waiting_records_of_many_partitions(bus):
    await fill_partitions(bus)
    await bus.create_group("g", GroupDefinition(topics=["wide"], start="earliest", ordering="key"))
    async with bus.join("g") as member:
        records = aiter(member)
        for _ in range(MANY):
            (await anext(records)).nack(delay=600)
    waiting = await bus.retries("g")
    assert len(waiting) > MAX_RESTARTS
    assert await bus.stuck_records("g")
    assert len(await bus.resolve_records("g", waiting, "discard")) == len(waiting)


async def test_copies_and_removals_in_many_partitions(bus):
    await fill_partitions(bus)
    await bus.create_topic("copies", partitions=MANY)
    await bus.set_route("r", "wide", to="copies", start=MIDDLE, time_basis="record")
    await bus.wait_for_route("r")
    assert (await bus.repair_route("r", MIDDLE)).present == MANY
    assert (await bus.withdraw("wide", start=MIDDLE, end="latest", dry_run=True)).records
    await fill_trail(bus)
    assert (await bus.erase("copies", "k1")).records == 2
    # After an erase, a repair searches the audit trail for the route's former keys.
    assert (await bus.repair_route("r", MIDDLE)).present == 2 * MANY - 2
