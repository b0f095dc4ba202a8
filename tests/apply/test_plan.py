"""A file is checked as a whole, changes only what it names, and can be applied again."""

import itertools
import re

import pytest

import holdfast
from holdfast.apply import plan
from holdfast.apply.file import SetupFiles
from holdfast.errors import ConfigurationError, FailedPreconditionError, UnavailableError
from holdfast.testing import TestBus
from holdfast.testing.scratch import scratch_like
from tests.apply.kit import EXAMPLE, apply, empty_cluster, exported, planned


@pytest.fixture
async def bus():
    async with empty_cluster() as client:
        await apply(client, EXAMPLE)
        yield client


async def problems(bus, text):
    index = (await bus.status()).applied_index
    with pytest.raises(ConfigurationError) as caught:
        await apply(bus, text)
    assert (await bus.status()).applied_index == index
    return [line.partition("bus.toml:")[2] for line in str(caught.value).splitlines() if "bus.toml" in line]


@pytest.mark.quick
async def test_a_second_run_changes_nothing_in_any_spelling_or_encoding(bus):
    text = (
        EXAMPLE.replace("30d", "720 hours").replace("30 2 *", "30  2 *").replace('["rentals"]', '"rentals"')
    )
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        assert await planned(bus, text.replace("\n", "\r\n").encode(encoding)) == []


async def test_settings_that_the_file_omits_are_kept(bus):
    await bus.pause_schedule("stocktake")
    before, _ = await exported(bus)
    text = """
        topics.rentals.priority = "bulk"
        schemas.rentals.mode = "warn"
        groups.dunning.jitter = 0.5
        routes.bulk.new_key = "json.id"
        schedules.stocktake.key = "k"
        quotas.shop.streams = 3
        grants.shop.consume = ["chores"]
        grants.shop.publish = []"""
    await apply(bus, text)
    added = [line.split(".", 2)[2] for line in text.splitlines()[1:-1]]
    assert sorted((await exported(bus))[0].splitlines()) == sorted(before.splitlines() + added)


async def test_options_can_be_turned_off_or_replaced(bus):
    await apply(
        bus, 'topics.rentals.retention="none"\nroutes.bulk.where="none"\nschedules.stocktake.every="1h"'
    )
    assert (await bus.topic("rentals")).retention_ms == 0
    assert (await bus.route("bulk")).where is None
    assert (await bus.schedule("stocktake")).every == 3600


async def test_a_quota_takes_its_rates_with_a_period(bus):
    text = 'quotas.shop = {bytes_per_second = "60MiB/m", requests_per_second = "600/m"}'
    await apply(bus, text)
    (quota,) = (each for each in await bus.quotas() if (each.identity, each.topic) == ("shop", ""))
    assert (quota.bytes_per_second, quota.requests_per_second) == (1 << 20, 10)
    assert await apply(bus, text) == []


async def test_turning_off_the_last_limit_of_a_quota_names_the_command_that_removes_it(bus):
    await bus.set_quota("*", "chores", requests_per_second=5)
    text = 'quotas.shop.bytes_per_second = "none"\nquotas."*".topics.chores.requests_per_second = "none"'
    commands = [problem.partition("run: ")[2] for problem in await problems(bus, text)]
    assert commands == ["holdfast quota remove shop", "holdfast quota remove '*' --topic=chores"]


async def test_all_mistakes_are_reported_at_once_with_their_lines(bus):
    lines = [
        ("[topics.fine]", ""),
        ("[topic.a]", "topic: unknown section; did you mean topics?"),
        ("[topics.eu.rentals]", '[topics."eu.rentals"]'),
        ("[topics.rentals]", ""),
        ('retension = """', "topics.rentals.retension: unknown key; did you mean retention?"),
        ('partitions = 1"""', ""),
        ("compact_after = 7", "not a duration"),
        ("partitions = 2", "repartitioning"),
        ("[topics.old]", "holdfast archive set"),
        ('archive_after = "1d"', ""),
        ("[groups.of_a_refused_topic]", ""),
        ('topics = ["old"]', ""),
        ("[groups.dunning]", ""),
        ('ordering = "none"', "holdfast group delete"),
        ("[groups.new]", ""),
        ('topics = ["ordres"]', "neither the file nor the cluster has a topic 'ordres'"),
        ('start = "-1h"', "holdfast group seek"),
        ("[routes.bulk]", ""),
        ('where = "json.cents >"', "routes.bulk.where"),
        ("[routes.half]", "topics is missing"),
        ("[routes.back]", ""),
        ('topics = "rentals.bulk"', ""),
        ('to = "rentals"', "circle"),
        ("[schedules.stocktake]", ""),
        ('cron = "61 * * * *"', "schedules.stocktake.cron"),
        (
            "[schemas.rentals]",
            "as schema.json, and run: holdfast schema set rentals schema.json --force --mode warn",
        ),
        ("""document = '{"type": "string"}'""", ""),
        ("[schemas.chores]", ""),
        ('file = "absent.json"', "absent.json"),
        ("[quotas.shop.topics.rentals]", ""),
        ("streams = 1", "for all topics"),
        ("[[grants]]", "[grants.NAME]"),
    ]
    found = await problems(bus, "\n".join(line for line, _ in lines))
    expected = {number: text for number, (_, text) in enumerate(lines, 1) if text}
    assert [int(each.partition(":")[0]) for each in found] == list(expected), "\n".join(found)
    for problem, text in zip(found, expected.values(), strict=True):
        assert text in problem


async def test_a_file_that_is_not_toml_is_reported_with_its_line(bus):
    assert "line 2, column 14); text, durations" in (await problems(bus, "[topics.a]\nretention = 7d"))[0]
    assert (await problems(bus, "\n# für\n".encode("cp1252")))[0].startswith("2: this is not UTF-8")


async def test_messages_name_the_keys_of_the_file(bus):
    for text, expected in {
        'topics.rentals.max_record = "1GiB"': "max_record 1073741824 is over",
        'groups.g = {topics = "chores", max_backoff = "500ms"}': "first_backoff is 1s, more than max_backoff",
        'groups.dunning.dead_letter = "none"': "records go after attempts",
        'groups.dunning.dead_letter = "rentals"': "dead_letter 'rentals' is a topic",
        'routes.bulk.dead_letter = "a b"': "dead_letter",
        'routes.bulk.to = "a b"': "routes.bulk.to",
        'routes.bulk.new_key = "json."': "routes.bulk.new_key",
        'schedules.stocktake.every = "0.001s"': "schedules.stocktake.every",
        'schedules.stocktake.timezone = "Mars"': "schedules.stocktake.timezone",
        'groups.g.topics = "retention_ms"': "a topic 'retention_ms'",
    }.items():
        (problem,) = await problems(bus, text)
        assert expected in problem
        assert not re.search(r"_ms\b(?!')|_us\b|_bytes|_topic\b|retry\.|limits\.", problem)


async def test_several_files_are_one_set_up_in_which_each_entry_has_one_owner(bus, tmp_path):
    first, second = tmp_path / "first.toml", tmp_path / "second.toml"
    first.write_text('[groups.g]\ntopics = "a"\n[topics.b]')
    second.write_text("[topics.a]")
    changes, _ = await plan.plan(bus, SetupFiles(first, second, first), scratch_like)
    assert [change.keys[1] for change in changes] == ["b", "a", "g"]
    first.write_text('[groups.g]\ntopics = "c"\n[topics.b]')
    second.write_text("[topics.a]\nx = 1\n\n[topics.b]")
    expected = (
        r"first.toml:2: groups.g.topics.*\n.*second.toml:2: topics.a.x.*\n.*second.toml:4: .*first.toml names"
    )
    with pytest.raises(ConfigurationError, match=expected):
        await plan.plan(bus, SetupFiles(first, second), scratch_like)


async def test_only_changes_that_remove_or_skip_records_warn(bus):
    await bus.publish("chores", b"1")
    await apply(bus, 'topics.chores = {compact_after = "1h", idempotency_ttl = "1h"}')
    for text, warning in {
        'topics.rentals.retention = "1d"': "removes old",
        'topics.rentals.retention = "90d"': "",
        'topics.rentals.retention = "0s"': "forever",
        'topics.new.retention = "1d"': "",
        'topics."rentals.bulk".retention_size = "1GB"': "removes old",
        'topics.rentals.compact_after = "1d"': "later record",
        'topics.chores.tombstone_ttl = "1h"': "miss deletions",
        'topics.chores.idempotency_ttl = "1m"': "forgets",
        'groups.dunning.topics = ["chores"]': "stops reading",
        'groups.dunning.topics = ["chores", "rentals"]': "",
        'groups.dunning.where = "json.a == 1"': "skips",
        'groups.dunning.start = "latest"': "skips",
        'routes.bulk.where = "json.a == 1"': "skips",
        'routes.bulk.topics = ["rentals", "c*"]': "that chores already has",
        'routes.new = {topics = "chores", to = "rentals.bulk"}': "that chores already has",
        'routes.new = {topics = "chores", to = "rentals.bulk", start = "earliest"}': "",
        """schemas.rentals.document = '{"type": "object"}'""": "deploy consumers before",
    }.items():
        (change,) = await planned(bus, text)
        assert bool(change.warnings) == bool(warning), text
        assert warning in " ".join(change.warnings)


async def test_a_change_waits_for_the_changes_that_it_depends_on(bus):
    text = """
        schemas.chores.document = '{"type": "object"}'
        schedules.stocktake.value = "{}"
        routes.first = {topics = "a", to = "b"}
        routes.second = {topics = "b", to = "c"}
        topics = {a = {}, b = {}, c = {}}"""
    order = [change.keys[1] for change in await apply(bus, text)]
    assert order == ["a", "b", "c", "second", "first", "stocktake", "chores"]


async def test_a_plan_is_refused_once_its_warnings_may_be_out_of_date(bus):
    changes = await planned(bus, 'topics.rentals.retention = "60d"')
    await bus.change_topic("rentals", retention_ms=0)
    with pytest.raises(FailedPreconditionError, match="in the meantime"):
        await plan.make(bus, changes, print)
    assert (await bus.topic("rentals")).retention_ms == 0


class Interrupted:
    """Loses the answer to a client's n-th write."""

    def __init__(self, bus, writes):
        self._bus, self._left = bus, writes

    def __getattr__(self, name):
        async def call(*arguments, **options):
            index = (await self._bus.status()).applied_index
            result = await getattr(self._bus, name)(*arguments, **options)
            self._left -= (await self._bus.status()).applied_index != index
            if not self._left:
                raise UnavailableError("interrupted")
            return result

        return call


@pytest.mark.parametrize("by_a_replica", [False, True])
async def test_a_run_that_is_interrupted_at_any_step_can_be_repeated_or_completed(by_a_replica):
    text = EXAMPLE.replace("cron =", "paused = true\ncron =") + 'consume = ["a", "b"]'
    results = set()
    for writes in itertools.count(1):
        async with empty_cluster() as bus:
            await bus.create_topic("rentals", partitions=6)
            earlier_plan = await planned(bus, text) if by_a_replica else None
            try:
                await apply(Interrupted(bus, writes), text)
            except UnavailableError:
                await plan.make(bus, earlier_plan or await planned(bus, text), lambda _: None)
                results.add((await exported(bus))[0])
            else:
                assert results == {(await exported(bus))[0]}
                break
    assert writes == 14


async def test_the_file_sets_up_a_test_bus_where_a_handler_wins_for_its_own_options(tmp_path):
    text = EXAMPLE.replace("attempts", 'ack_timeout = "1m"\nattempts')
    (tmp_path / "bulk.yaml").write_text("type: object")
    more = '[schemas."rentals.bulk"]\nfile = "bulk.yaml"\n[topics.old]\narchive_after = "1d"'
    (tmp_path / "bus.toml").write_text(text + more)
    client = holdfast.connect("127.0.0.1:1")

    @client.subscriber("rentals", group="dunning", ordering="key", ack_timeout=10)
    async def bill(record: holdfast.Record) -> None:
        raise RuntimeError

    async with TestBus(client, setup=tmp_path / "bus.toml") as test:
        await test.publish("rentals", {"cents": 10_000})
        await test.advance(60)
        assert test.attempts("dunning") == [1, 2, 3, 4, 5]
        assert len(test.records("rentals.bulk")) == len(test.dead_letters("rentals.dead")) == 1
        assert (await test.schema("rentals.bulk")).document == {"type": "object"}
        (change,) = await planned(client, text)
        assert change.before == change.after | {"ack_timeout": "10s"}
