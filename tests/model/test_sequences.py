"""Repeats short sequences of steps: those with which the state machine found a fault, and some rare ones.

Each step compares the services with the model. At the end, all readers catch up and all statuses are checked.
"""

from contextlib import contextmanager

import pytest

from holdfast.chaos.sim.sabotage import SABOTAGES
from holdfast.errors import FailedPreconditionError, NoLeaderError
from holdfast.rpc.features.routes.job import Routing
from holdfast.rpc.services.consume.replay import ReplayService

from .machine import LARGE, NAN, SMALL, TEXT, Shop
from .reference import ORDERS, PRICES, TOPICS
from .system import System

ABOVE_FIVE = "json.n > 5"


@contextmanager
def started(**options):
    shop = Shop()
    try:
        shop.start(**options)
        yield shop
    finally:
        shop.teardown()


def test_a_pattern_route_does_not_copy_an_event_again_as_its_dead_letter():
    with started(orders=[("a", LARGE, 1)]) as shop:
        shop.consume("join", {"a": "fail"})


def test_a_letter_that_its_route_would_not_copy_stays_listed():
    with started(route_where=ABOVE_FIVE, prices=[("a", TEXT, 1)]) as shop:
        shop.run_routes()
        shop.redrive()


@pytest.mark.quick
def test_stuck_records_are_retried_given_up_and_discarded():
    with started(ordering="key", orders=[(key, LARGE, 1) for key in "abcabc"]) as shop:
        shop.consume("join", dict.fromkeys("abc", "park"))
        for key, action in zip("abc", ("retry", "dead_letter", "discard"), strict=True):
            shop.resolve(action, key=key)
        shop.check_status()
        shop.redrive()


def test_a_deletion_reaches_a_filtered_group():
    with started(where=ABOVE_FIVE) as shop:
        shop.delete_key("a")


def test_each_replay_fails_if_its_condition_cannot_judge_a_record():
    with started(orders=[("a", TEXT, 1), ("b", LARGE, 1)]) as shop:
        shop.read(ORDERS, where=ABOVE_FIVE)


def test_a_deletion_reaches_a_compacted_target():
    with started(route_where=ABOVE_FIVE) as shop:
        shop.delete_key("a")
        shop.run_routes()


def test_a_deletion_reaches_a_named_replay_with_a_condition():
    with started(prices=[("a", "", 1)]) as shop:
        shop.start_replay("audit", where=ABOVE_FIVE)


@pytest.mark.parametrize("on_error", ["keep", "skip", "dead_letter"])
def test_a_named_replay_keeps_a_record_that_its_condition_cannot_judge(on_error):
    with started(orders=[("a", TEXT, 1), ("b", LARGE, 1)]) as shop:
        shop.change_filter("billing", "", on_error)
        shop.consume("handler", {})
        shop.start_replay("billing", where=ABOVE_FIVE)
        shop.consume("handler", {})


@pytest.mark.parametrize("member", ["receive", "http"])
def test_a_caller_gets_a_named_replay_only_if_it_asks(member):
    with started(orders=[(key, LARGE, 1) for key in "abc"]) as shop:
        shop.consume(member, {})
        shop.start_replay("billing")
        shop.consume(member, {})
        shop.consume(member, {"a": "reject", "b": "fail once"}, asks_for_replays=True)


def test_a_start_time_that_has_expired_is_reported():
    with started(orders=[("a", LARGE, 2)]) as shop:
        shop.expire(ORDERS, cut=0)
        shop.read(ORDERS, ("day", 2, 3))


def test_http_leaves_out_a_late_record_from_before_the_start():
    with started(prices=[("a", SMALL, 3), ("a", SMALL, 1)]) as shop:
        shop.read(PRICES, ("day", 2, None))


def test_a_route_counts_the_records_of_a_deleted_source_as_missed():
    with started(prices=[("a", LARGE, 1)]) as shop:
        shop.recreate(PRICES)


def test_a_condition_reads_a_value_with_nan():
    with started(orders=[("a", NAN, 1)]) as shop:
        shop.read(ORDERS, where=ABOVE_FIVE)


def test_where_tells_a_failed_filter_from_a_mismatch():
    with started(where=ABOVE_FIVE) as shop:
        shop.publish(PRICES, [("a", TEXT, 1)])


def test_where_does_not_judge_a_handled_record_by_a_later_filter():
    with started(prices=[("a", SMALL, 1)]) as shop:
        shop.change_filter("audit", ABOVE_FIVE)


def test_where_does_not_call_a_skipped_copy_done():
    with started(prices=[("a", LARGE, 1)]) as shop:
        shop.delete_route("gather")
        shop.consume("receive", {"a": "reject"})
        shop.redrive()
        shop.seek("billing", PRICES)


def test_the_summary_counts_the_dead_letters_of_a_route():
    with started(route_where=ABOVE_FIVE, orders=[("a", TEXT, 1)]) as shop:
        shop.run_routes()


def test_a_replay_with_a_condition_skips_a_batch_of_nothing_but_copies():
    with started(orders=[("a", LARGE, 1)], answers={"a": "reject"}) as shop:
        shop.redrive()
        shop.read(ORDERS, where=ABOVE_FIVE, skip_redriven=True)


def test_a_pattern_route_does_not_fail_on_the_dead_letter_of_a_deletion():
    with started(route_where=ABOVE_FIVE, prices=[("a", "", 1)]) as shop:
        shop.consume("http", {"a": "fail"})


def test_where_does_not_claim_that_a_route_failed_on_a_record_that_it_jumped_over():
    with started(route_where=ABOVE_FIVE, prices=[("a", TEXT, 1)]) as shop:
        shop.seek_route("replicate", ("cut", 0))


def test_after_a_seek_a_copy_does_not_bring_back_a_compacted_value():
    with started(prices=[("a", SMALL, 1)], answers={"a": "reject"}) as shop:
        shop.publish(PRICES, [("a", LARGE, 1)])
        shop.compact()
        shop.redrive()
        shop.seek("billing", PRICES)
        shop.consume("join", {})
        shop.start_replay("billing")


def test_a_seek_to_a_time_that_has_expired_is_reported():
    with started(prices=[("a", SMALL, 3)]) as shop:
        shop.publish(PRICES, [("b", SMALL, 3), ("c", SMALL, 1)])
        shop.expire(PRICES, cut=1)
        shop.seek("audit", PRICES, ("day", 2))
        shop.seek_route("replicate", ("day", 2))


def test_a_schema_stops_new_records_and_copies_but_no_deletion_or_redrive():
    with started(orders=[("a", TEXT, 1), ("b", LARGE, 1)], prices=[("a", NAN, 1), ("b", "", 1)]) as shop:
        shop.set_schema([ORDERS, PRICES, "ledger", "mirror"])
        shop.consume("join", {"a": "reject"}, PRICES, [("c", TEXT, 1), ("c", "", 1)])
        shop.run_routes()
        shop.redrive()
        shop.set_schema(["ledger"], None)
        shop.check_status()
        shop.redrive()


def test_every_reader_begins_with_archived_records_that_are_not_cached():
    with started(ordering="key", orders=[("a", LARGE, 1), ("b", SMALL, 2)]) as shop:
        shop.archive([("c", LARGE, 3), ("a", SMALL, 1)])
        for read in (
            lambda: shop.read(ORDERS, ("day", 2, 3)),
            lambda: shop.consume("http", {"a": "reject", "b": "park"}),
            lambda: shop.resolve("dead_letter", key="b"),
            lambda: shop.start_replay("audit", ("day", 1, 3)),
            lambda: shop.seek("audit", ORDERS, ("cut", 1, None)),
            shop.run_routes,
            shop.read_tables,
            shop.check_status,
        ):
            shop.restart()
            shop.system.bucket.requests.clear()
            read()
            assert shop.system.bucket.requests["read"]
        shop.redrive()
        shop.expire(ORDERS, 1)


def test_a_new_filter_applies_to_restored_records():
    with started(ordering="key", orders=[("a", SMALL, 1), ("a", LARGE, 1), ("b", TEXT, 1)]) as shop:
        shop.consume("join", dict.fromkeys("ab", "park"))
        shop.change_filter("billing", ABOVE_FIVE)
        shop.restore(False)
        shop.check_status()


@pytest.mark.parametrize("ordering", ["none", "key"])
def test_parked_and_waiting_records_are_given_up_with_their_object(ordering):
    with started(ordering=ordering, orders=[(key, LARGE, 1) for key in "abca"]) as shop:
        shop.consume("join", {"a": "park", "b": "reject"})
        shop.start_replay("billing")
        shop.forget([("c", SMALL, 2)])
        shop.publish(ORDERS, [("a", SMALL, 3)])
        shop.read(ORDERS)
        shop.read(ORDERS, ("cut", 1, None))
        shop.redrive()
        shop.erase((ORDERS,), "c")


def test_a_pattern_skips_dead_letters_of_dead_letters():
    with started(orders=[(key, LARGE, 1) for key in "abc"]) as shop:
        shop.consume("join", dict.fromkeys("abc", "reject"))
        shop.review("bc")
        shop.erase(TOPICS, "b")
        shop.restart()
        shop.consume("join", {"a": "reject"}, records=[("a", LARGE, 1)])
        shop.review()


def test_a_repair_leaves_out_copies_listed_letters_and_erased_keys():
    orders = [("a", SMALL, 1), ("b", LARGE, 1), ("b", TEXT, 1), ("c", SMALL, 1)]
    with started(route_where=ABOVE_FIVE, orders=orders) as shop:
        shop.run_routes()
        shop.erase(["ledger"], "c")
        shop.repair_route("gather")
        assert [each.key for each in shop.model.stored("ledger")] == ["b", "a"]
        shop.redrive()
        shop.repair_route("gather")


def test_a_repair_reads_the_archive_and_refuses_a_gap_in_the_target():
    with started(route_where=ABOVE_FIVE, orders=[("a", SMALL, 1), ("b", LARGE, 1)]) as shop:
        shop.run_routes()
        shop.archive()
        shop.repair_route("gather")
        assert [each.key for each in shop.model.stored("ledger")] == ["b", "a"]

    system = System()

    async def lose_the_target(bus):
        for topic in ("in", "out"):
            await bus.create_topic(topic, partitions=1)
        await bus.set_route("r", "in", to="out")
        await bus.publish("in", b"x")
        await system.run_job(Routing)
        await system.archive("out")
        del system.bucket.objects[system.newest_object("out")]
        await bus.forget_archived(await bus.verify_archive("out"))
        with pytest.raises(FailedPreconditionError, match="the archive has lost"):
            await bus.repair_route("r", "earliest")

    try:
        system.run(lose_the_target(system.bus))
    finally:
        system.close()


def test_where_finds_the_copy_of_a_redriven_record_that_would_fail_again():
    with started(route_where=ABOVE_FIVE, orders=[("a", TEXT, 1)]) as shop:
        shop.run_routes()
        shop.change_route("gather", "")
        shop.redrive()
        shop.change_route("gather", ABOVE_FIVE)


def test_where_says_that_a_redrive_may_have_gone_into_a_former_target():
    with started(route_where=ABOVE_FIVE, orders=[("a", TEXT, 1)]) as shop:
        shop.run_routes()
        shop.change_route("gather", "")
        shop.redrive()
        shop.change_route("gather", "", to=1)


@pytest.mark.parametrize("answer", ["reject", "park", "fail"])
def test_a_withdrawal_takes_the_letters_redrives_and_parked_records_from_before_and_after_its_preview(answer):
    orders = [("a", LARGE, 1), ("b", SMALL, 1), ("a", SMALL, 2)]
    with started(ordering="key", orders=orders, answers=dict.fromkeys("ab", answer), redriven="a") as shop:
        shop.publish(ORDERS, orders)
        shop.withdraw(where=ABOVE_FIVE, meanwhile=dict.fromkeys("ab", answer))


def test_a_repair_restores_copies_that_were_withdrawn_from_the_target_but_not_those_of_withdrawn_originals():
    with started(orders=[("a", LARGE, 1), ("b", SMALL, 1)]) as shop:
        shop.run_routes()
        shop.withdraw(where=ABOVE_FIVE)
        shop.withdraw("ledger")
        shop.repair_route("gather")
        assert [record.key for record in shop.model.stored("ledger")] == ["b"]


def test_the_model_finds_a_withdrawal_that_removes_one_record_too_many():
    bug, orders = SABOTAGES["withdraws_one_more"], [("a", LARGE, 1), ("b", SMALL, 1)]
    with (
        bug.planted(),
        started(orders=orders) as shop,
        pytest.raises(AssertionError, match="counts of a with"),
    ):
        shop.withdraw(where=ABOVE_FIVE)


def test_an_erase_removes_only_the_dead_letters_of_its_topics():
    with started(orders=[(key, LARGE, 1) for key in "ab"]) as shop:
        shop.consume("join", dict.fromkeys("ab", "reject"), PRICES, [("a", LARGE, 1)])
        shop.review("ab")
        shop.erase((ORDERS,), "a")
        assert [each.original.topic for each in shop.model.stored("shop.dead") if each.key == "a"] == [PRICES]
        shop.redrive()
        shop.read(ORDERS)


def test_readers_get_a_copy_only_after_its_original_has_expired():
    with started(orders=[(key, LARGE, 1) for key in "ab"]) as shop:
        shop.consume("join", {"a": "reject"})
        shop.publish(ORDERS, [("c", LARGE, 1)])
        shop.redrive()
        shop.read(ORDERS)
        shop.read(ORDERS, skip_redriven=False)
        shop.expire(ORDERS, 1)
        assert "a" in [
            each.key for each in shop.model.stored(ORDERS) if each.addressee and each.first.removed
        ]
        shop.read(ORDERS)


def test_without_a_leader_a_page_over_http_fails_unless_one_broker_is_enough(monkeypatch):
    async def without_leader(_, timeout, *, needed):
        if needed:
            raise NoLeaderError("no leader is known")
        return False

    with started(orders=[("a", LARGE, 1)]) as shop, monkeypatch.context() as patch:
        patch.setattr(ReplayService, "_catch_up", without_leader)
        system, path = shop.system, f"/v1/topics/{ORDERS}/records"
        refused = system.run(system.http.get(path))
        assert (refused.status_code, "`linearizable` to false" in refused.text) == (503, True)
        page = system.run(system.http.get(path, params={"linearizable": False})).json()
        assert [each["key"] for each in page["records"]] == ["a"]
