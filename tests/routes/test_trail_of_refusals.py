"""A record whose copy the target's schema has refused is called failed, and no other record is."""

import pytest

NEEDS_TOTAL = {"type": "object", "required": ["total"]}


@pytest.fixture
def shop(advice):
    advice.topics("orders", "copies", partitions=1)
    return advice


def stage(shop):
    shop.wait(5)
    (found,) = shop.bus.find_record("orders", 0, 0).routes
    return found.stage


@pytest.mark.parametrize("is_backfill", [False, True])
def test_a_refused_copy_is_called_failed(shop, is_backfill):
    shop.publish("orders", int(is_backfill))
    shop.bus.set_schema("copies", NEEDS_TOTAL)
    shop.bus.set_route("copy", "orders", to="copies", start="earliest", on_filter_error="skip")
    shop.wait(1)
    shop.publish("orders", 1)
    assert stage(shop) == "failed"


def test_a_removed_copy_that_only_a_later_schema_refuses_is_not_called_failed(shop):
    shop.bus.set_route("copy", "orders", to="copies", on_filter_error="skip")
    shop.wait(1)
    shop.publish("orders", 1)
    assert stage(shop) == "copied"
    shop.bus.change_topic("copies", retention_ms=1)
    shop.bus.set_schema("copies", NEEDS_TOTAL)
    shop.publish("orders", 1)
    shop.wait(3600)
    assert stage(shop) == "not found"
