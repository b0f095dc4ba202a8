"""Work on many dead letters takes short steps, and an action takes only the letters that it has counted."""

import asyncio

import httpx
import pytest

import holdfast
from holdfast import Client, DeadLetterFilter, GroupDefinition, Nack
from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.settling.settling import MAX_LETTERS
from holdfast.errors import UnavailableError
from holdfast.records import partition_for
from holdfast.rpc.services.groups import dead_letters as service
from holdfast.rpc.services.groups.dead_letter_steps import Steps
from holdfast.testing import TestBus
from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.support.console import hidden_fields, words

#: The dead letters of these keys lie in the first and the second partition.
FIRST, SECOND = (next(key for key in "abcdef" if partition_for(key.encode(), 2) == n) for n in (0, 1))


async def create(bus):
    for topic in ("t", "dead"):
        await bus.create_topic(topic, partitions=2)
    await bus.create_group("g", GroupDefinition(topics="t", ordering="none", dead_letter="dead"))


async def reject(bus, key, count):
    await bus.publish_many("t", [b""] * count, [key] * count)
    while found := await bus.receive("g", 1_000, wait=0):
        await bus.settle(nacks=[Nack(each.token, "bad", "reject") for each in found])


async def keys(bus, **wanted):
    return [letter.key.decode() async for letter in bus.dead_letters("dead", DeadLetterFilter(**wanted))]


@pytest.fixture
async def bus():
    client = holdfast.connect("broker.invalid:7450")
    async with TestBus(client), client:
        await create(client)
        yield client


@pytest.fixture
def shop(advice, monkeypatch):
    """Have six dead letters in the second partition, and steps of two letters."""
    monkeypatch.setattr(service, "_DISCARD_STEP", 2)
    monkeypatch.setattr(service, "_REDRIVE_STEP", 2)
    advice.do = lambda work, *arguments: advice.test._on_loop(work, advice.bus._client, *arguments)
    advice.do(create)
    advice.do(reject, SECOND, 6)
    return advice


@pytest.mark.parametrize(
    "work",
    [
        lambda bus: keys(bus, key="other"),
        lambda bus: bus.discard_dead_letters("dead"),
        lambda bus: bus.redrive_dead_letters("dead", dry_run=True),
    ],
    ids=["search", "discard", "count"],
)
async def test_a_step_of_the_loop_decodes_few_letters(bus, monkeypatch, work):
    await reject(bus, FIRST, 120)
    read, steps = record_format.read, [0]

    def counted(record):
        steps[-1] += 1
        return read(record)

    monkeypatch.setattr(record_format, "read", counted)
    task = asyncio.create_task(work(bus))
    while not task.done():
        steps.append(0)
        await asyncio.sleep(0)
    await task
    assert (sum(steps), max(steps)) == (120, 20)


async def test_a_flood_of_rejections_is_stored_in_short_steps(bus):
    await reject(bus, FIRST, 2 * MAX_LETTERS + 50)
    times = [letter.dead_at async for letter in bus.dead_letters("dead")]
    assert [times.count(each) for each in sorted(set(times))] == [MAX_LETTERS, MAX_LETTERS, 50]


@pytest.mark.parametrize("command", ["discard", "redrive"])
def test_a_command_takes_no_letter_that_arrives_during_the_question(shop, monkeypatch, command):
    def arrive_meanwhile(*_, count):
        assert count() == f"{command}s 6 dead letters"
        shop.do(reject, FIRST, 3)

    monkeypatch.setattr("holdfast.cli.commands.dead_letter.confirm", arrive_meanwhile)
    assert " 6 " in shop.run(f"dead-letter {command} dead").out
    assert shop.do(keys) == [FIRST] * 3


def test_a_count_that_gives_up_names_both_bounds_and_still_limits_the_discard(shop, monkeypatch):
    discard = Client.discard_dead_letters

    async def slow_count(bus, *given, on_progress, **options):
        def note(result):
            on_progress(result)
            if result.matched == 4:
                raise TimeoutError

        if not options["dry_run"]:
            await reject(bus, FIRST, 3)
        return await discard(bus, *given, on_progress=note if options["dry_run"] else None, **options)

    monkeypatch.setattr(Client, "discard_dead_letters", slow_count)
    (question,) = shop.run("dead-letter discard dead", answer=True).questions
    assert "This discards at least 4 and up to 6 dead letters." in question
    assert shop.do(keys) == [FIRST] * 3


def test_a_start_behind_all_letters_selects_none(shop):
    shop.wait(7_200)
    assert shop.run("dead-letter redrive dead --since 1h").out == "redriven 0 of 0 dead letters of dead\n"


@pytest.mark.parametrize("command", ["discard", "redrive"])
def test_an_interrupted_command_says_what_is_left(shop, monkeypatch, command):
    take, steps = Steps.take, []

    async def fail_at_second(*given):
        steps.append(given)
        if len(steps) == 2:
            raise UnavailableError("the leader is gone")
        return await take(*given)

    monkeypatch.setattr(Steps, "take", fail_at_second)
    said = " ".join(shop.run(f"dead-letter {command} dead --yes", status=1).err.split())
    assert "2 records were" in said
    assert "of which there are up to 4" in said
    assert " 4 " in shop.run(f"dead-letter {command} dead --yes").out


def test_the_console_discards_only_what_it_has_counted_and_says_how_many(shop):
    async def post(bus):
        transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: bus))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
            form = hidden_fields((await http.get("/dead-letters/dead/discard")).text)
            await reject(bus, FIRST, 3)
            headers = {"origin": "http://localhost"}
            return await http.post(
                "/dead-letters/dead/discard", data=form, headers=headers, follow_redirects=True
            )

    assert "The action took 6 records." in words(shop.do(post).text)
    assert shop.do(keys) == [FIRST] * 3
