"""Each printed undo command brings back the state from before its change."""

import pytest

from holdfast import GroupDefinition
from holdfast.client.model.undo import _WRITERS
from holdfast.rpc.features.routes.job import Routing
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.topics import TOPIC_LIMITS

from .kit import bus, printed_undo, run, state_of  # noqa: F401

ROUTE = "route set big --topic orders --to out --where 'json.n > 3' --dead-letter dead"
SCHEDULE = "schedule set nightly out report --cron '30 2 * * *' --timezone Europe/Berlin"
REPLAY = "group replay start fix --group billing --from earliest --rate 5"
FAIR = "group create g --topic orders --ordering key"
ALL_OF_A_GROUP = (
    "--topic refunds --pattern 'o*' --exclude out --attempts 3 --first-backoff 1500ms --max-backoff 90m "
    "--multiplier 1.5 --jitter 0 --dead-letter dead --ack-timeout 7s --start 2020-01-02T03:04:05.678901Z "
    "--max-unacked 50000 --max-retrying 9 --max-lease 1m --fair-by tenant --tenant-rate 3/90s "
    "--tenant-concurrency 2 --where 'json.n > 1' --on-filter-error dead-letter --rate-limit 600/m "
    "--time-basis append"
)
ALL_OF_A_TOPIC = (
    "--max-record 1000 --retention 90m --retention-size 1GiB --idempotency-ttl 1h --backlog billing=9,5m "
    "--priority bulk --compact-after 1h --tombstone-ttl 2h --protected"
)
#: The last command of each case is the change, and the others prepare it.
CASES = [
    ["topic create new --protected"],
    ["topic create -- -new"],
    ["topic create replies:orders --reply-group billing", "topic update replies:orders --reply-group other"],
    [f"topic update orders {ALL_OF_A_TOPIC}"],
    ["topic update orders --retention 30d --protected"],
    ["topic update orders --protected", "topic update orders --retention 30d"],
    ["topic update orders --protected", "topic update orders --retention none --no-protected"],
    ["topic update out --compact-after 1h"],
    [
        f"topic update out {ALL_OF_A_TOPIC}",
        "topic update out --no-protected --backlog none --priority normal",
    ],
    ["schema set orders SCHEMA"],
    [FAIR],
    [FAIR, f"group update g {ALL_OF_A_GROUP}"],
    [
        f"{FAIR} {ALL_OF_A_GROUP}",
        "group update g --fair-by none --where none --pattern none --rate-limit none",
    ],
    [f"{FAIR} {ALL_OF_A_GROUP}", "group delete g"],
    [f"{FAIR} --start 2020-01-02", "group update g --time-basis record"],
    [f"{FAIR} --start 2020-01-02 --time-basis append", "group update g --start latest"],
    [f"{FAIR} --start 2020-01-02 --time-basis append", "group delete g"],
    ["group create g --pattern 'o*'", "group update g --topic refunds"],
    [f"{FAIR} --where 'json.n > 1' --max-unacked 50000", "group update g --where none"],
    [FAIR, "group update g --where \"key == 'alice'\""],
    [
        r"""group update billing --where $'json.a == "it\'s $HOME `x` !1 \033[2J é \\\\"\n\t|| json.n > 1'""",
        "group update billing --where false",
    ],
    ["group update billing --where='-1 < json.n'", "group update billing --where none"],
    ["group pause billing"],
    ["group pause billing", "group resume billing"],
    ["group pause billing", "group delete billing"],
    ["group seek billing --to latest"],
    ["group seek billing --to earliest --topic orders"],
    ["group seek billing --to 3 --topic orders --partition 1"],
    ["group delete billing"],
    [ROUTE],
    [ROUTE, "route set big --topic orders --to refunds --new-key json.n"],
    ["route set big --pattern 're*' --topic orders --exclude x --to out", "route delete big"],
    [f"{ROUTE} --start 1", "route seek big --to 2 --partition 1", "route delete big"],
    [f"{ROUTE} --start 1", "route seek big --to latest"],
    [f"{ROUTE} --topic refunds --start earliest", "route delete big"],
    [f"{ROUTE} --topic refunds --start earliest", "route seek big --to latest"],
    [SCHEDULE],
    [SCHEDULE, "schedule pause nightly"],
    [SCHEDULE, "schedule pause nightly", "schedule resume nightly"],
    [REPLAY],
    [REPLAY, "group replay pause fix"],
    [REPLAY, "group replay pause fix", "group replay resume fix --rate none"],
    ["quota set ada --topic orders --bytes 1000"],
    ["quota set '*' --requests 5 --streams 2", "quota set '*' --bytes 1MiB"],
    ["quota set ada --bytes 1001", "quota remove ada"],
    ["auth allow ada consume orders"],
    ["auth allow ada publish 'o*'", "auth disallow ada publish 'o*'"],
]


@pytest.fixture(autouse=True)
def standing_routes(monkeypatch):
    """Keep the routes from copying, so that a route can be behind."""

    async def idle(self):
        return 3600.0

    monkeypatch.setattr(Routing, "run_once", idle)


@pytest.mark.parametrize("case", CASES, ids=lambda case: case[-1][:50])
async def test_the_printed_undo_brings_back_the_former_state(bus, case, tmp_path):  # noqa: F811
    (tmp_path / "schema.json").write_text('{"type": "object"}')
    *preparation, change = (f"holdfast {it}".replace("SCHEMA", str(tmp_path / "schema.json")) for it in case)
    for line in preparation:
        await run(line)
    before = await state_of(bus)
    await run(change)
    assert await state_of(bus) != before
    for line in await printed_undo():
        await run(line)
    assert await state_of(bus) == before


def test_the_cases_change_every_setting_and_reach_every_undo():
    # Archiving needs an archive, and the two fixed settings of a group never change.
    options = {word for case in CASES for word in case[-1].split()}
    assert [it.key for it in TOPIC_LIMITS if it.option not in options] == ["archive_after"]
    unused = [it.key for it in GROUP_SETTINGS.values() if it.option not in ALL_OF_A_GROUP.split()]
    assert unused == ["semantics", "ordering"]
    spelled = {"define group": "group update", "remove quota": "quota remove", "allow": "auth allow"}
    changes = [set(case[-1].split()) for case in CASES]
    missing = {it for it in _WRITERS if not any(set(spelled.get(it, it).split()) <= each for each in changes)}
    assert missing <= {"delete topic", "delete schema", "delete schedule"}


async def test_an_undo_says_that_it_removes_records_and_lifts_a_protection_only_if_it_must(bus):  # noqa: F811
    await bus.change_topic("orders", protected=True)
    await bus.change_topic("orders", retention_ms=0)
    await bus.change_topic("orders", max_record_bytes=1_000)
    harmless, longer = await bus.changes(limit=2)
    assert (len(harmless.undo), harmless.note) == (1, "")
    assert longer.note == "the undo removes old records, read or not"


async def test_the_undo_of_a_filter_brings_the_skipped_records_back(bus, test):  # noqa: F811
    await run("holdfast group update billing --where 'json.n > 100'")
    undo = await printed_undo()
    assert not await bus.receive("billing", wait=0)
    await test.advance(1)
    assert sum(each.records for each in await bus.lag("billing")) == 0
    for line in undo:
        await run(line)
    assert sum(each.records for each in await bus.lag("billing")) == 9


@pytest.mark.parametrize(
    ("case", "reason"),
    [
        (["topic delete out"], "only a backup"),
        ([SCHEDULE, "schedule set nightly out other --cron '30 2 * * *'"], "needs the former record"),
        ([SCHEDULE, "schedule delete nightly"], "needs the former record"),
        (
            [f"{FAIR} --where \"key == 'a'\"", "group update g --where \"key == 'b'\""],
            "may spell a record's key",
        ),
        ([f"{FAIR} --where \"key == 'a'\"", "group delete g"], "may spell a record's key"),
        ([ROUTE, "route seek big --to earliest"], "the copies stay"),
    ],
)
async def test_a_change_without_an_undo_says_why(bus, case, reason):  # noqa: F811
    for line in case:
        await run(f"holdfast {line}")
    [change] = await bus.changes(limit=1)
    assert (change.undo, reason in change.note, bool(change.before)) == ((), True, True)
    assert f"  {change.note}" in await run("holdfast changes -n 1")


async def test_a_former_value_that_a_command_would_misread_gets_no_undo(bus):  # noqa: F811
    await bus.create_topic("none")
    await bus.put_group("g", GroupDefinition(topics="orders", dead_letter="none"))
    await bus.put_group("g", GroupDefinition(topics="orders", dead_letter="dead"))
    assert (await bus.changes("g"))[0].note == "no undo: no command can give --dead-letter its former value"


@pytest.mark.parametrize("limit", ["MAX_PARTITIONS", "MAX_PART_BYTES"])
async def test_a_former_value_that_is_too_large_gets_no_undo(bus, monkeypatch, limit):  # noqa: F811
    monkeypatch.setattr(f"holdfast.cluster.state.changed_states.{limit}", 1)
    await bus.seek_group("billing", "orders", "latest")
    await bus.delete_group("billing")
    for change in await bus.changes(limit=2):
        assert (change.undo, change.before["position"]) == ((), "(too large to keep)")
        assert "too large to keep" in change.note
