"""An operator cancels a record that has not been delivered, or retries all failed records at once."""

import json
from collections import Counter

import pytest

from holdfast import GroupDefinition, Nack, Retry
from holdfast.errors import AlreadySettledError, FailedPreconditionError, LimitExceededError
from tests.support.advice import printed_commands, recipe

TASKS = "build/common-tasks.md"


def define(shop, **options):
    shop.topics("orders", "other", partitions=1)
    shop.bus.create_group("billing", GroupDefinition(topics=["orders"], **options))


def fail(shop, count, kind="retry"):
    while count:
        found = shop.bus.receive("billing", count, wait=0, takes_replays=True)
        assert found
        shop.bus.settle(nacks=[Nack(each.token, "bad", kind) for each in found])
        count -= len(found)


@pytest.fixture
def shop(advice):
    define(advice, ordering="none", retry=Retry(initial=3600, maximum=3600))
    advice.publish("orders", 20)
    return advice


def test_the_recipe_cancels_one_job_of_one_group_and_leaves_a_trace(shop):
    shop.run("group create audit -t orders")
    shop.follow(recipe(TASKS, "Cancel a queued job")[1])
    assert shop.received("billing") == shop.count("orders") - Counter([17])
    assert shop.received("audit") == shop.count("orders")
    assert "discarded" in shop.run("where 'orders[0]@17'").out


@pytest.mark.parametrize(
    "options",
    [
        {"ordering": "partition"},
        {"ordering": "key"},
        {"ordering": "none"},
        {"ordering": "none", "fair_by": "customer"},
        {"ordering": "none", "semantics": "at_most_once"},
    ],
    ids=str,
)
def test_a_running_worker_never_gets_a_cancelled_record(advice, options):
    advice.topics("orders", partitions=1)
    calls = []

    @advice.bus.subscriber("orders", group="billing", rate_limit="1/m", **options)
    async def handle(job: dict):
        calls.append(job["n"])

    advice.publish("orders", 6)
    for offset in (1, 3, 5):
        assert advice.bus.discard_record("billing", ("orders", 0, offset)).held_by is None
    advice.wait(400)
    assert calls == [0, 2, 4]
    assert [each.records for each in advice.bus.lag("billing")] == [0]


def test_a_mistyped_place_cancels_nothing(shop):
    shop.publish("other")
    for place, reason in ("orders[0]@20", "there is no record"), ("other[0]@0", "does not read"):
        with pytest.raises(FailedPreconditionError, match=reason):
            shop.bus.discard_record("billing", place)
    shop.publish("orders")
    assert shop.received("billing") == shop.count("orders")
    with pytest.raises(AlreadySettledError):
        shop.bus.discard_record("billing", "orders[0]@3")


def test_a_named_replay_skips_a_cancelled_record_but_takes_none_past_its_end(shop):
    before = shop.received("billing")
    shop.bus.start_replay("fix", "billing", start="earliest")
    shop.publish("orders")
    shop.run("group discard billing 'orders[0]@19' --replay fix --yes")
    with pytest.raises(FailedPreconditionError, match="ends before"):
        shop.bus.discard_record("billing", "orders[0]@20", replay="fix")
    assert shop.received("billing") == shop.count("orders") + before - Counter([19])
    shop.wait()
    assert shop.bus.replay_info("fix").state == "done"


def test_retry_all_takes_failed_and_parked_records_and_counts_the_held_ones(shop):
    shop.bus.publish_many("orders", [{"n": n} for n in range(20, 300)])
    fail(shop, 290)
    fail(shop, 10, "park")
    shop.run("group retry billing 'orders[0]@0'")
    assert len(shop.bus.receive("billing", 100, wait=0)) == 1
    printed = shop.run(*recipe(TASKS, "Retry everything after a fix"))
    assert printed.out == "299 records are due now\n"
    assert "already delivered: 1 record" in printed.err
    assert shop.received("billing") == Counter(range(1, 300))
    assert json.loads(shop.run("group retry billing --all --json").out) == {"retried": 0, "held": 1}


@pytest.mark.parametrize("replay", ["", "--replay fix"])
def test_restore_all_leads_to_retry_all_if_nothing_is_parked(shop, replay):
    before = Counter()
    if replay:
        before = shop.received("billing")
        shop.bus.start_replay("fix", "billing", start="earliest")
    fail(shop, 1)
    fail(shop, 1, "park")
    assert "group retry" not in shop.run(f"group restore billing --all {replay}").err
    shop.follow(printed_commands(shop.run(f"group restore billing --all {replay}"), "group retry"))
    assert shop.received("billing") == before + shop.count("orders")


@pytest.mark.parametrize("selection", ["", "'orders[0]@0' --all", "'' --all"])
def test_retry_needs_either_a_place_or_all(commands, selection):
    assert "name either one record" in commands(f"group retry billing {selection}", status=2).err


def test_a_discard_names_the_group_that_may_still_handle_the_record(commands):
    commands.bus.create_topic("mails", partitions=1)
    commands.test.publish("mails", b"")
    commands.bus.receive("postman", definition=GroupDefinition(topics="mails"))
    done = commands("group discard postman mails[0]@0 --yes")
    assert "group postman may still handle it" in done.out + done.err


def test_where_calls_a_record_discarded_only_if_that_is_certain(shop):
    for offset in (3, 5):
        shop.bus.discard_record("billing", ("orders", 0, offset))
    assert "unknown" not in shop.run("where orders[0]@5").out
    shop.received("billing")
    outcomes = [shop.bus.find_record("orders", 0, offset).groups[0].outcome for offset in range(2, 7)]
    assert outcomes == ["done", "discarded", "unknown", "discarded", "done"]


def test_a_discard_reaches_only_so_far_past_the_oldest_unsettled_record(shop):
    bound = 1_048_576
    shop.bus.publish_many("orders", [b""] * bound, timeout=120)
    shop.bus.discard_record("billing", ("orders", 0, bound - 1))
    with pytest.raises(LimitExceededError, match="settle the oldest first"):
        shop.bus.discard_record("billing", ("orders", 0, bound))
    shop.bus.discard_record("billing", ("orders", 0, 0))
    shop.bus.discard_record("billing", ("orders", 0, bound))
