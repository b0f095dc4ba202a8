"""A new group that names no start is refused if it would repeat the old work of another group."""

import asyncio
import socket

import httpx
import pytest

import holdfast
from holdfast import GroupDefinition, ParkRecord
from holdfast.errors import ConfigurationError, FailedPreconditionError, UnknownGroupError
from holdfast.storage import deleted_groups
from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.apply.kit import apply
from tests.filters.levels import set_level
from tests.support.advice import printed_commands

REFUSAL = "would repeat the old records of topic 'orders' that group 'billing' has finished"
ORDERS = GroupDefinition(topics="orders")


def handler(group, seen, topic="orders", **options):
    @holdfast.subscriber(topic, group=group, **options)
    async def handle(order: int) -> None:
        if order < 0:
            raise ParkRecord("negative")
        seen.append(order)

    return handle


async def fill(client, orders=(1, 2, 3)):
    await client.create_topic("orders", partitions=1)
    await client.publish_many("orders", list(orders))


@pytest.fixture
async def _billed(client, test):
    await fill(client)
    test.include(handler("billing", []))
    await test.advance("61m")


async def by_handler(client, test, start):
    test.include(handler("new", [], start=start))
    await test.settle()


async def by_subscribe(client, test, start):
    async with client.subscribe("orders", "new", start=start) as records:
        await anext(aiter(records))


async def by_join(client, test, start):
    async with client.join("new", GroupDefinition(topics="orders", start=start)) as records:
        await anext(aiter(records))


async def by_receive(client, test, start):
    await client.receive("new", definition=GroupDefinition(topics="orders", start=start))


async def by_create(client, test, start):
    await client.create_group("new", GroupDefinition(patterns="ord*", start=start))


async def by_put(client, test, start):
    await client.put_group("new", GroupDefinition(topics="orders", start=start))


async def by_apply(client, test, start):
    await apply(client, '[groups.new]\ntopics = ["orders"]\n' + (f'start = "{start}"' if start else ""))


WAYS = [by_handler, by_subscribe, by_join, by_receive, by_create, by_put]


@pytest.mark.usefixtures("_billed")
@pytest.mark.parametrize("create", WAYS)
async def test_a_group_without_a_start_is_not_created(client, test, create):
    with pytest.raises(FailedPreconditionError, match=f'{REFUSAL}.*start="earliest".*start="latest"'):
        await create(client, test, None)
    with pytest.raises(UnknownGroupError):
        await client.group("new")


@pytest.mark.usefixtures("_billed")
@pytest.mark.parametrize("create", [*WAYS, by_apply])
async def test_a_chosen_start_creates_the_group_which_then_needs_none(client, test, create):
    await create(client, test, "earliest")
    assert (await client.group("new")).definition.start == "earliest"
    if create is not by_handler:
        await client.receive("new", definition=ORDERS)


@pytest.mark.usefixtures("_billed")
async def test_a_handler_may_start_at_the_end_or_at_a_position(client, test):
    seen = []
    test.include(handler("late", seen, start="latest"))
    test.include(handler("renamed", seen, start=await client.group_position("billing")))
    await test.settle()
    await client.publish("orders", 4)
    await test.settle()
    assert seen == [4, 4]


@pytest.mark.usefixtures("_billed")
async def test_a_caller_of_http_is_refused(client):
    transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: client))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        answer = await http.post("/v1/groups/new/receive", json={"definition": {"topics": ["orders"]}})
    assert answer.is_client_error
    assert REFUSAL in answer.text


async def test_services_first_start_together_on_an_old_backlog(client, test):
    seen = []
    await fill(client)
    await test.advance("1d")
    for group in ("billing", "mail"):
        test.include(handler(group, seen))
        await test.advance("10m")
    assert seen == [1, 2, 3] * 2


async def test_recent_work_of_an_old_group_does_not_count(client, test):
    await client.create_topic("orders")
    test.include(handler("billing", []))
    await test.advance("2h")
    await client.publish("orders", 1)
    await test.advance("59m")
    await client.create_group("early", ORDERS)
    await test.advance("2m")
    with pytest.raises(FailedPreconditionError, match=REFUSAL):
        await client.create_group("late", ORDERS)


async def test_records_that_no_group_has_finished_do_not_count(client, test):
    await fill(client)
    await client.create_group("idle", ORDERS)
    await client.create_topic("other")
    await client.publish("other", 1)
    test.include(handler("alerts", [], start="latest"), handler("elsewhere", [], "other"))
    await test.advance("2h")
    await client.create_group("new", ORDERS)


async def test_work_behind_a_parked_record_counts(client, test):
    await fill(client, [-1, 2])
    test.include(handler("billing", [], ordering="none"))
    await test.advance("2h")
    assert (await client.lag("billing"))[0].floor == 0
    with pytest.raises(FailedPreconditionError, match=REFUSAL):
        await client.create_group("new", ORDERS)


def test_commands_are_refused_and_the_recipe_renames_the_group(commands, tmp_path, monkeypatch):
    bus, test, seen = commands.bus, commands.test, []
    bus.create_topic("orders")
    bus.publish("orders", 1)
    old = test.include(handler("billing", seen))
    test.advance("2h")
    test.stop(old)
    bus.publish("orders", 2)
    (secret := tmp_path / "secret").write_text("whsec_" + "A" * 32)
    with socket.create_server(("127.0.0.1", 0)) as receiver:
        url = f"http://127.0.0.1:{receiver.getsockname()[1]}/"
        monkeypatch.setattr(holdfast.Client, "run", lambda _: asyncio.sleep(0))  # The TestBus runs handlers.
        commands(f"push orders {url} -g new --secret-file {secret}")
        with pytest.raises(FailedPreconditionError, match=REFUSAL):
            test.settle()
    assert REFUSAL in commands("consume orders -g new", status=1).err
    refused = commands("group create new --topic orders", status=1)
    assert "stop the workers of both names" in refused.err
    deleted = commands(printed_commands(refused, "group delete")[0], answer=True)
    commands(printed_commands(deleted, "group create")[0].replace("billing", "new"))
    test.include(handler("new", seen))
    test.settle()
    assert seen == [1, 2]


def test_apply_refuses_before_it_changes_anything(commands, tmp_path):
    bus, test = commands.bus, commands.test
    bus.create_topic("orders")
    bus.publish("orders", 1)
    test.include(handler("billing", []))
    test.advance("2h")
    (file := tmp_path / "bus.toml").write_text('[topics.more]\n[groups.new]\ntopics = ["orders"]\n')
    for option in ("--check", "--yes"):
        assert REFUSAL in commands(f"apply {file} {option}", status=2).err
    assert "more" not in [topic.name for topic in bus.topics()]


async def finish_and_delete(client, test, *names, after="2h"):
    running = [test.include(handler(name, [], start="earliest")) for name in names]
    await test.advance(after)
    for each in running:
        test.stop(each)
    await test.advance("1m")
    for name in names:
        await client.delete_group(name)


@pytest.mark.parametrize("create", [*WAYS, by_apply])
async def test_the_refusal_outlasts_the_old_group(client, test, create):
    await fill(client)
    await finish_and_delete(client, test, "billing")
    await test.advance("3d")
    with pytest.raises((FailedPreconditionError, ConfigurationError), match="'billing' finished before its"):
        await create(client, test, None)


@pytest.mark.parametrize("create", [by_handler, by_create, by_apply])
async def test_at_level_11_the_refusal_lasts_as_long_as_the_old_group(client, test, create):
    set_level(test, 11)
    await fill(client)
    old = test.include(handler("billing", []))
    await test.advance("2h")
    with pytest.raises((FailedPreconditionError, ConfigurationError), match=REFUSAL):
        await create(client, test, None)
    test.stop(old)
    await test.advance("1m")
    await client.delete_group("billing")
    await client.create_group("new", ORDERS)


def test_the_recipe_renames_a_group_that_is_already_deleted(commands):
    bus, test, seen = commands.bus, commands.test, []
    bus.create_topic("orders")
    bus.publish("orders", 1)
    old = test.include(handler("billing", seen))
    test.advance("2h")
    test.stop(old)
    bus.publish("orders", 2)
    test.advance("1m")
    commands("group delete billing --yes")
    refused = commands("group create new --topic orders", status=1)
    listed = commands(printed_commands(refused, "changes")[0])
    commands(printed_commands(listed, "group create")[0].replace("billing", "new"))
    test.include(handler("new", seen))
    test.settle()
    assert seen == [1, 2]


async def test_groups_that_are_deleted_together_run_again_under_their_names(client, test):
    seen = []
    await fill(client)
    await finish_and_delete(client, test, "billing", "mail")
    for name in ("billing", "mail"):
        test.include(handler(name, seen))
        await test.settle()
    assert seen == [1, 2, 3] * 2


async def test_a_return_to_a_former_name_is_a_renaming(client, test):
    await fill(client)
    await finish_and_delete(client, test, "first")
    await finish_and_delete(client, test, "second")
    with pytest.raises(FailedPreconditionError, match="'second' finished before"):
        await client.create_group("first", ORDERS)


async def test_a_temporary_group_is_not_remembered(client, test):
    await fill(client)
    await test.advance("1d")
    await finish_and_delete(client, test, "peek", after="5m")
    await test.advance("1d")
    await client.create_group("new", ORDERS)


async def test_a_deleted_group_counts_only_while_its_records_are_stored(client, test):
    await client.create_topic("orders", partitions=1, retention="1d")
    await client.publish("orders", 1)
    await finish_and_delete(client, test, "billing")
    await test.advance("20h")
    await client.publish("orders", 2)
    await test.advance("6h")
    await client.create_group("new", ORDERS)


async def test_a_topic_remembers_only_its_last_groups(client, test, monkeypatch):
    monkeypatch.setattr(deleted_groups, "MAX_PER_TOPIC", 2)
    await fill(client)
    await finish_and_delete(client, test, "a", "b", "c")
    with pytest.raises(FailedPreconditionError, match="finished before"):
        await client.create_group("a", ORDERS)
    await client.create_group("b", ORDERS)


async def test_a_group_counts_once_its_deploy_is_over(client, test):
    await fill(client)
    await test.advance("1d")
    test.include(handler("billing", []))
    await test.advance("16m")
    with pytest.raises(FailedPreconditionError, match=REFUSAL):
        await client.create_group("new", ORDERS)


async def test_a_group_that_was_just_created_at_a_position_counts(client, test):
    await fill(client)
    old = test.include(handler("first", []))
    await test.advance("2h")
    test.stop(old)
    await test.advance("1m")
    position = await client.group_position("first")
    await client.delete_group("first")
    await client.create_group("billing", GroupDefinition(topics="orders", start=position))
    for name in ("first", "third"):
        with pytest.raises(FailedPreconditionError, match=REFUSAL):
            await client.create_group(name, ORDERS)
