"""A repair copies exactly the matching records that the target lacks, or refuses."""

import asyncio
import json
from pathlib import Path

import pytest

import holdfast
from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError, OutcomeUnknownError, OverloadedError
from holdfast.rpc.features.routes import repairs
from holdfast.rpc.runtime.steps import StepDriver
from tests.support.sim_stage import Stage

WRONG, RIGHT = (f"json.n in {list(range(0, 40, step))}" for step in (4, 2))
EVEN = list(range(0, 20, 2))


async def publish(bus, numbers=range(20), topic="in"):
    for n in numbers:
        await bus.publish(topic, {"n": n, "user": f"u{n}", "users": {f"k{n}": f"u{n}"}}, f"k{n}")


async def route(bus, where, name="r", source="in", to="out", **options):
    await bus.set_route(name, source, to=to, where=where, **options)


async def mend(bus, wrong=WRONG, **options):
    """Route 20 records by a wrong condition, and then correct it."""
    for topic in ("in", "out", "dead"):
        await bus.create_topic(topic, partitions=2, if_not_exists=True)
    await route(bus, wrong, **options)
    await publish(bus)
    await bus.wait_for_route("r")
    await route(bus, RIGHT, **options)


async def copies(bus, topic="out"):
    return sorted([json.loads(each.value)["n"] async for each in bus.replay(topic, linearizable=True)])


@pytest.fixture
def bus(client, test):
    return client


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr("holdfast.cluster.routing.cursor._MAX_STEP_RECORDS", 1)
    monkeypatch.setattr(repairs, "_CALL_TURNS", 1)


def before_step(monkeypatch, action):
    """Run an action once, between the planning of a repair's step and its proposal."""
    stock, pending = StepDriver.commit_records, [action]

    async def commit(self, encode, *args, **options):
        if pending and b"holdfast-late" in encode():
            await pending.pop()()
        return await stock(self, encode, *args, **options)

    monkeypatch.setattr(StepDriver, "commit_records", commit)


@pytest.mark.quick
async def test_a_repair_copies_what_is_missing_once_and_marks_it(bus, test):
    await mend(bus)
    preview = await bus.repair_route("r", "earliest", dry_run=True)
    assert (preview.copied, preview.present, len(await copies(bus))) == (5, 5, 5)
    assert await bus.repair_route("r", "earliest") == preview
    assert (await bus.repair_route("r", "earliest")).copied == 0
    assert await copies(bus) == EVEN
    assert {json.loads(each.value)["n"] for each in test.records("out") if each.is_late} == {2, 6, 10, 14, 18}
    assert (await bus.route("r")).routed == 10
    assert [each.action for each in await bus.changes("r", limit=3)] == ["repair route"] * 2 + ["set route"]


async def test_times_are_append_times(bus, test):
    await mend(bus)
    await test.advance(600)
    await route(bus, WRONG)
    await bus.publish("in", {"n": 22}, timestamp=(await bus.topic("in")).created_at)
    await bus.wait_for_route("r")
    await route(bus, RIGHT)
    assert (await bus.repair_route("r", "-5m")).copied == 1


async def test_a_step_with_a_lost_answer_is_neither_repeated_nor_miscounted(bus, small_steps, monkeypatch):
    await mend(bus)
    stock, calls = StepDriver.commit_records, []

    async def commit(*args, **options):
        calls.append(await stock(*args, **options))
        if len(calls) == 2:
            raise OutcomeUnknownError("the answer was lost")
        return 0

    monkeypatch.setattr(StepDriver, "commit_records", commit)
    found = await bus.repair_route("r", "earliest")
    assert (found.copied, found.present, await copies(bus)) == (5, 5, EVEN)


async def test_a_second_repair_ends_the_first_for_good(bus, monkeypatch):
    await mend(bus)
    before_step(monkeypatch, lambda: bus.repair_route("r", "earliest"))
    with pytest.raises(FailedPreconditionError, match="another call"):
        await bus.repair_route("r", "earliest")
    assert await copies(bus) == EVEN


@pytest.mark.parametrize("change", [lambda bus: route(bus, WRONG), lambda bus: bus.seek_route("r", "latest")])
async def test_a_change_of_the_route_ends_a_repair(bus, monkeypatch, change):
    await mend(bus)
    before_step(monkeypatch, lambda: change(bus))
    with pytest.raises(FailedPreconditionError, match="another call"):
        await bus.repair_route("r", "earliest")
    assert len(await copies(bus)) == 5


@pytest.mark.parametrize(("new_key", "keys"), [(None, ["k2", "k4"]), ("json.user", ["u2", "u4"])])
@pytest.mark.parametrize("meanwhile", [False, True])
async def test_keys_that_were_erased_from_the_target_stay_away(bus, monkeypatch, new_key, keys, meanwhile):
    await mend(bus, new_key=new_key)
    if meanwhile:
        before_step(monkeypatch, lambda: bus.erase("out", keys))
    else:
        await bus.erase("out", keys)
    assert (await bus.repair_route("r", "earliest")).erased == 2 - meanwhile
    assert await copies(bus) == [0, *EVEN[3:]]


async def test_an_erase_under_a_former_new_key_is_refused_with_a_start_that_works(bus):
    await mend(bus, new_key="json.user")
    await bus.erase("out", "u4")
    await route(bus, WRONG)
    await publish(bus, [22])
    await bus.wait_for_route("r")
    await route(bus, RIGHT)
    with pytest.raises(FailedPreconditionError, match="new_key") as refusal:
        await bus.repair_route("r", "earliest")
    await bus.repair_route("r", refusal.value.message.split()[-1])
    assert {4, 22} & set(await copies(bus)) == {22}


async def replace_route(bus, erased, former_key, name, new_key, *, erases_first=True):
    """Route by one key, erase a key from the target, and replace the route."""
    await mend(bus, new_key=former_key)
    if erases_first:
        await bus.erase("out", erased)
    await bus.delete_route("r")
    await route(bus, "false", name, new_key=new_key)
    await publish(bus, [22])
    await bus.wait_for_route(name)
    await route(bus, RIGHT, name, new_key=new_key)
    if not erases_first:
        await bus.erase("out", erased)


@pytest.mark.parametrize("erases_first", [True, False])
@pytest.mark.parametrize("name", ["r", "renamed"])
@pytest.mark.parametrize(
    ("former_key", "erased", "new_key"),
    [
        ("json.user", "u4", None),
        ("json.user", "u4", "string(json.n)"),
        ("json['users'][key]", "u4", None),
    ],
)
async def test_an_erased_key_does_not_return_through_a_new_route_with_another_new_key(
    bus, former_key, erased, new_key, name, erases_first
):
    await replace_route(bus, erased, former_key, name, new_key, erases_first=erases_first)
    with pytest.raises(FailedPreconditionError, match="new_key has changed") as refusal:
        await bus.repair_route(name, "earliest")
    await bus.repair_route(name, refusal.value.metadata["start"])
    assert {4, 22} & set(await copies(bus)) == {22}


@pytest.mark.parametrize(("former_key", "erased"), [("json.user", "u4"), (None, "k4")])
async def test_a_new_route_that_can_recognise_the_erased_key_is_repaired(bus, former_key, erased):
    await replace_route(bus, erased, former_key, "renamed", "json.user")
    assert (await bus.repair_route("renamed", "earliest")).erased == 1
    assert await copies(bus) == [0, 2, *EVEN[3:], 22]


@pytest.mark.parametrize("new_key", [None, "string(json.n)"])
@pytest.mark.parametrize("former_condition", [RIGHT, "false"])
async def test_an_erased_key_does_not_return_while_the_former_route_exists(bus, former_condition, new_key):
    await mend(bus, new_key="json.user")
    await bus.erase("out", "u4")
    await route(bus, former_condition, new_key="json.user")
    await route(bus, "false", "renamed", new_key=new_key)
    await publish(bus, [22])
    await bus.wait_for_route("renamed")
    await route(bus, RIGHT, "renamed", new_key=new_key)
    with pytest.raises(FailedPreconditionError, match="route 'r' has another new_key") as refusal:
        await bus.repair_route("renamed", "earliest")
    assert "erased keys" in refusal.value.message
    assert (await bus.repair_route("renamed", refusal.value.metadata["start"])).copied == 1
    assert 4 not in await copies(bus)


@pytest.mark.parametrize(
    "other",
    [{"new_key": "json.user"}, {}, {"new_key": "'x'", "to": "dead"}, {"new_key": "'x'", "source": "dead"}],
)
async def test_a_second_route_that_hides_no_erased_key_allows_a_repair(bus, other):
    await mend(bus, new_key="json.user")
    await route(bus, RIGHT, "second", **other)
    await bus.erase("out", "u4")
    assert (await bus.repair_route("r", "earliest")).erased == 1
    assert await copies(bus) == [0, 2, *EVEN[3:]]


async def act(bus, test, steps):
    """Change a second route, whose own key is the user, and erase keys, in the order of these words."""
    second = {"where": RIGHT, "name": "second", "new_key": "json.user"}
    actions = {
        "create": lambda: route(bus, **second, start="earliest"),
        "create-idle": lambda: route(bus, **second | {"where": "false"}),
        "create-elsewhere": lambda: route(bus, **second, to="dead"),
        "create-keyless": lambda: route(bus, "false", "second"),
        "create-third": lambda: route(bus, "false", "third", new_key="json.user"),
        "change": lambda: route(bus, **second),
        "narrow": lambda: route(bus, **second | {"where": "false"}),
        "rekey": lambda: route(bus, **second | {"new_key": "json['users'][key]"}),
        "seek": lambda: bus.seek_route("second", "latest"),
        "delete": lambda: bus.delete_route("second"),
        "erase-k4": lambda: bus.erase("out", "k4"),
        "erase-u6": lambda: bus.erase("out", "u6"),
        "erase-elsewhere": lambda: bus.erase("dead", "u6"),
        "expire": lambda: test.advance(91 * 86_400),
    }
    for step in steps.split():
        await actions[step]()
        await test.settle()


@pytest.mark.parametrize(
    "steps",
    [
        "erase-k4 create",
        "erase-k4 create-idle",
        "erase-k4 create narrow rekey seek erase-elsewhere",
        "erase-k4 create-idle delete",
        "create-elsewhere erase-k4 change",
        "create-keyless erase-k4 change",
    ],
)
async def test_a_route_that_gave_other_keys_only_after_the_last_erase_allows_a_repair(bus, test, steps):
    await mend(bus)
    await act(bus, test, steps)
    assert (await bus.repair_route("r", "earliest")).erased == 1
    keys = [each.key for each in test.records("out") if each.key.startswith(b"k")]
    assert sorted(keys) == sorted(b"k%d" % n for n in EVEN if n != 4)


@pytest.mark.parametrize(
    "steps",
    [
        "erase-k4 create erase-u6",
        "erase-k4 create erase-u6 delete",
        "create erase-u6 narrow",
        "create erase-u6 rekey",
        "create erase-u6 seek",
        "create erase-u6 create-third",
        "create erase-u6 delete create-third",
        "create erase-u6 delete change",
        "create erase-u6 create-elsewhere change",
        "create erase-u6 expire narrow",
        "create erase-u6 delete expire change",
    ],
)
async def test_a_route_that_may_have_given_other_keys_before_an_erase_prevents_a_repair(bus, test, steps):
    await mend(bus)
    await test.advance(1)
    await act(bus, test, steps)
    with pytest.raises(FailedPreconditionError, match="new_key") as refusal:
        await bus.repair_route("r", "earliest")
    await bus.repair_route("r", refusal.value.metadata["start"])
    assert 6 not in await copies(bus)


async def test_an_erased_key_does_not_return_after_the_trail_has_forgotten_the_former_route(bus, test):
    await replace_route(bus, "u4", "json.user", "renamed", None)
    await test.advance(91 * 86_400)
    assert await bus.changes("r") == []
    with pytest.raises(FailedPreconditionError, match="new_key of older copies is unknown"):
        await bus.repair_route("renamed", "earliest")


async def test_the_search_of_the_trail_goes_on_in_the_next_turn(bus, monkeypatch):
    monkeypatch.setattr("holdfast.cluster.routing.former_keys._CHANGE", 10**6)
    await replace_route(bus, "u4", "json.user", "renamed", None)
    with pytest.raises(FailedPreconditionError, match="new_key has changed"):
        await bus.repair_route("renamed", "earliest")


async def test_a_letter_that_was_redriven_straight_to_the_target_is_present(bus):
    await mend(bus, f"{WRONG} || json.n == 2 && json.absent", dead_letter="dead")
    await bus.redrive_dead_letters("dead", to="out")
    await bus.repair_route("r", "earliest")
    assert await copies(bus) == EVEN


async def test_a_record_that_was_published_after_the_erase_of_its_key_is_copied(bus):
    await mend(bus)
    await bus.erase("out", "k22")
    await route(bus, WRONG)
    await publish(bus, [22])
    await bus.wait_for_route("r")
    await route(bus, RIGHT)
    await bus.repair_route("r", "earliest")
    assert await copies(bus) == [*EVEN, 22]


async def test_the_letters_in_a_former_dead_letter_topic_stay_with_the_redrive(bus):
    await mend(bus, "json.n != 2 && json.n != 6 || json.absent", dead_letter="dead")
    await route(bus, RIGHT)
    await bus.redrive_dead_letters("dead", limit=1)
    found = await bus.repair_route("r", "earliest")
    assert (found.copied, found.present, found.dead_letters) == (0, 9, 1)
    await bus.redrive_dead_letters("dead")
    assert await copies(bus) == list(range(20))


async def test_errors_are_counted_and_make_no_letters(bus):
    await mend(bus, dead_letter="dead")
    await route(bus, "json.absent", dead_letter="dead")
    found = await bus.repair_route("r", "earliest")
    assert (found.errors, "absent" in found.last_error, await copies(bus, "dead")) == (15, True, [])


async def test_the_copies_of_a_deleted_source_do_not_stand_for_its_successor(bus):
    await mend(bus)
    await route(bus, "false")
    await bus.delete_topic("in")
    await bus.create_topic("in", partitions=2)
    await publish(bus)
    await bus.wait_for_route("r")
    await route(bus, RIGHT)
    assert (await bus.repair_route("r", "earliest")).copied == 10


async def test_a_renamed_route_knows_its_copies(bus):
    await mend(bus)
    await bus.delete_route("r")
    await route(bus, RIGHT, name="renamed")
    await bus.repair_route("renamed", "earliest")
    assert await copies(bus) == EVEN


async def test_a_new_target_is_filled_and_an_erase_knows_that_it_has_copies(bus):
    await mend(bus)
    await route(bus, RIGHT, to="dead")
    await bus.repair_route("r", "earliest")
    assert await copies(bus, "dead") == EVEN
    assert "dead" in (await bus.erase("in", "k2", dry_run=True)).other_topics


async def test_a_compacted_target_is_refused_also_after_its_compaction_has_ended(bus, test):
    await bus.create_topic("out", partitions=2, compact_after_ms=1)
    await mend(bus, new_key="'same'")
    with pytest.raises(FailedPreconditionError, match="holdfast route seek r"):
        await bus.repair_route("r", "earliest")
    await test.advance(1)
    await bus.compact_topic("out")
    await bus.change_topic("out", compact_after_ms=0)
    with pytest.raises(FailedPreconditionError, match="compaction"):
        await bus.repair_route("r", "earliest")


@pytest.mark.quick
async def test_a_repair_may_not_begin_in_the_last_entry_that_retention_has_removed_from_the_target(bus, test):
    await bus.create_topic("in", partitions=1)
    await bus.create_topic("out", partitions=1, retention_ms=60_000)
    await route(bus, WRONG)
    async with bus.transaction() as transaction:
        for topic in ("in", "out"):
            transaction.publish(topic, {"n": 2})
    await test.advance(600)
    await route(bus, RIGHT)
    with pytest.raises(FailedPreconditionError, match="retention"):
        await bus.repair_route("r", "earliest")


async def test_after_retention_the_refusal_names_a_start_that_works(bus, test):
    await bus.create_topic("out", partitions=2, retention_ms=60_000)
    await mend(bus)
    await test.advance(600)
    await route(bus, WRONG)
    await publish(bus, [20, 22])
    await bus.wait_for_route("r")
    await route(bus, RIGHT)
    with pytest.raises(FailedPreconditionError, match="retention") as refusal:
        await bus.repair_route("r", "earliest")
    await bus.repair_route("r", refusal.value.message.split()[-1])
    assert await copies(bus) == [20, 22]


@pytest.mark.parametrize(("old", "replaced"), [("out", "to"), ("in", "source")])
async def test_a_repartitioned_target_or_source_is_refused(bus, old, replaced):
    await mend(bus)
    await bus.create_topic("new", partitions=3)
    await route(bus, None, f"repartition.{old}.1", old, "new", start="earliest")
    await bus.wait_for_route(f"repartition.{old}.1")
    await route(bus, RIGHT, **{replaced: "new"})
    with pytest.raises(FailedPreconditionError, match="repartitioning"):
        await bus.repair_route("r", "earliest")


async def test_a_forgotten_erasure_is_refused(bus, monkeypatch):
    await mend(bus)
    for key in ("k2", "nobody"):
        await bus.erase("out", key)
    stock = holdfast.storage.erasures.scan_definitions
    monkeypatch.setattr("holdfast.storage.erasures.scan_definitions", lambda r, at=0: stock(r, max(at, 1)))
    with pytest.raises(FailedPreconditionError, match="erased"):
        await bus.repair_route("r", "earliest")


async def test_the_repairs_that_the_leader_holds_are_counted(bus, small_steps, monkeypatch):
    await mend(bus)
    stock, nodes, counts = repairs.Repair.run, [], []
    monkeypatch.setattr(repairs.Repair, "run", lambda self, s: nodes.append(self._node) or stock(self, s))
    await bus.repair_route("r", "earliest", on_progress=lambda _: counts.append(nodes[0].count_repairs()))
    assert (set(counts[:-1]), counts[-1]) == ({1}, 0)


async def test_the_number_of_repairs_is_bounded(bus, monkeypatch):
    await mend(bus)
    monkeypatch.setattr(repairs, "_MAX_REPAIRS", 0)
    with pytest.raises(OverloadedError, match="repairs"):
        await bus.repair_route("r", "earliest", timeout=0.1)


def test_a_repair_outlives_the_leader_while_the_route_goes_on(small_steps):
    stage = Stage(level=LATEST)
    process, killed = stage.program(), []

    def kill_leader(found):
        if found.copied == 2 and not killed:
            killed.append(stage.sim.leader().node_id)

    async def main():
        async with process.client() as bus:
            await mend(bus)
            repair = bus.repair_route("r", "earliest", on_progress=kill_leader)
            found, _ = await asyncio.gather(repair, publish(bus, range(20, 40)))
            await bus.wait_for_route("r")
            return found.copied, await copies(bus)

    task = process.loop.create_task(main())
    assert stage.sim.run_until(lambda: bool(killed), 60)
    stage.sim.crash(killed[0])
    assert stage.until(task) == (5, list(range(0, 40, 2)))


@pytest.fixture
def wrongly(commands):
    """The route has had a wrong condition for the records 4 to 11, and no condition before."""
    for topic in ("in", "out", "dead"):
        commands.bus.create_topic(topic, partitions=2)
    for n in range(12):
        if n in (2, 4, 8):
            where = "" if n == 2 else f"--where '{WRONG}'"
            commands(f"route set r -t in --to out {where} {'--dead-letter dead' * (n == 8)}")
        commands.test.publish("in", {"n": n}, f"k{n}")
        commands.test.settle()
    return commands


@pytest.mark.parametrize("where", [RIGHT, f'{RIGHT} && key != "ada"'], ids=["kept", "withheld"])
@pytest.mark.parametrize("printer", ["route set", "apply", "changes"])
def test_the_printed_repair_starts_where_the_replaced_condition_began(wrongly, tmp_path, printer, where):
    if printer == "apply":
        file = Path(tmp_path, "bus.toml")
        file.write_text(f"[routes.r]\ntopics = ['in']\nto = 'out'\nwhere = '{where}'")
        printed = wrongly(f"apply {file} --yes").out
    else:
        printed = wrongly(f"route set r -t in --to out --where '{where}' --dead-letter dead").err
    if printer == "changes":
        printed = wrongly("changes -n 1").out
    (line,) = (
        each[each.index("holdfast route repair") :] for each in printed.split("\n") if "repair r" in each
    )
    assert "would copy 2 records" in wrongly(f"{line} --dry-run").out
    assert "2 records, which will follow newer records" in wrongly(line, answer=True).questions[0]
    assert sorted(json.loads(each.value)["n"] for each in wrongly.test.records("out")) == [2, 3, 4, 6, 8, 10]


@pytest.mark.parametrize("known", [True, False])
def test_a_printed_repair_warns_if_its_start_is_unknown(wrongly, monkeypatch, known):
    if not known:
        monkeypatch.setattr("holdfast.operations.repair_advice._beginning", lambda *_: None)
    changed = wrongly(f"route set r -t in --to out --where '{RIGHT}'").err
    for printed in (changed, wrongly("changes -n 1").out):
        assert ("--from earliest" in printed, "may need a later start" in printed) == (not known, not known)


def test_the_question_of_a_seek_counts_the_duplicates_and_names_the_repair(wrongly):
    (question,) = wrongly("route seek r --to earliest", answer=False, status=1).questions
    assert "copies 2 records a second time; `holdfast route repair r --from" in question
