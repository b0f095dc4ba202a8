"""A check reports all that the files omit. With `strict`, a file owns the entries that it names."""

import pytest

from tests.apply.kit import EXAMPLE, apply, empty_cluster, exported, passes, plan_of

#: A commit adds these options and grants to the entries of the example.
COMMIT = """
    topics.chores = {compact_after = "1h", priority = "bulk", backlog = "dunning=5"}
    topics."rentals.bulk" = {retention = "1h", retention_size = "1GiB", idempotency_ttl = "1h"}
    schemas.rentals.mode = "warn"
    routes.bulk = {new_key = "json.id", dead_letter = "rentals.dead"}
    schedules.stocktake = {paused = true, key = "k", timezone = "Europe/Berlin", headers = {a = "b"}}
    quotas.shop.streams = 3
    grants.shop = {publish = ["rentals", "chores"], consume = "a"}
    [groups.dunning]
    patterns = "rentals.*"
    where = "json.cents > 1"
    on_filter_error = "dead-letter"
    first_backoff = "5m"
    fair_by = "key"
    tenant_rate = 5
    tenant_concurrency = 2
    max_lease = "1m"
    ack_timeout = "1m"
    max_unacked = 500000
    start = "latest"
"""


@pytest.fixture
async def bus():
    async with empty_cluster() as client:
        await apply(client, EXAMPLE)
        yield client


async def warnings(bus, text, **options):
    return [str(each) for each in (await plan_of(bus, text, names=["*"], **options)).differences]


async def test_reverting_a_commit_undoes_its_options_and_grants(bus):
    before = await exported(bus)
    await apply(bus, COMMIT)
    assert await passes(bus, EXAMPLE, strict=False)
    assert not await passes(bus, EXAMPLE, strict=True)
    changes = await apply(bus, EXAMPLE, strict=True)
    assert await exported(bus) == before
    assert await passes(bus, EXAMPLE, strict=True)
    assert "refuses invalid records" in " ".join(each for change in changes for each in change.warnings)


@pytest.mark.parametrize(
    ("entry", "key", "value"),
    [
        ("groups.dunning", "where", '"json.cents > 1"'),
        ("groups.dunning", "start", '"latest"'),
        ("routes.bulk", "where", '"json.consent"'),
        ("schedules.stocktake", "paused", "true"),
    ],
)
async def test_strict_warns_when_it_lets_more_records_through(bus, entry, key, value):
    await apply(bus, f"{entry}.{key} = {value}")
    text = EXAMPLE.replace('where = "json.cents >= 10000"', "") if entry == "routes.bulk" else EXAMPLE
    (change,) = await apply(bus, text, strict=True)
    warning = change.warnings[0]
    assert warning.startswith(f"the removal of `{key}`")


async def test_the_plain_check_warns_of_all_that_was_added_by_hand(bus):
    assert await warnings(bus, EXAMPLE) == []
    await bus.change_topic("chores", retention_ms="1h")
    await apply(bus, 'groups.dunning.where = "json.cents > 100"')
    await bus.allow("shop", "manage", "*")
    await bus.set_schedule("reminders", "chores", "mail", every=3600)
    starts = [
        'topics.chores: the file omits retention = "1h"',
        'groups.dunning: the file omits where = "json.cents > 100"',
        'grants.shop: the file omits manage = ["*"]',
        "schedules.reminders: no file names",
    ]
    for warning, start in zip(await warnings(bus, EXAMPLE), starts, strict=True):
        assert warning.startswith(start)
    assert await passes(bus, EXAMPLE, strict=False)


async def test_the_audit_trail_is_no_drift_until_its_settings_change(bus):
    await bus.erase(keys=["ada"], topics=["chores"])
    await bus.topic("holdfast.audit")
    assert await warnings(bus, EXAMPLE) == []
    assert await passes(bus, EXAMPLE, strict=True)
    await bus.change_topic("holdfast.audit", retention_ms="90d")
    assert await warnings(bus, EXAMPLE) == ['topics."holdfast.audit": no file names this entry']


async def test_values_that_follow_from_named_ones_are_no_difference():
    text = """topics = {a = {compact_after = "1h"}, dead = {}}
        groups.g = {patterns = "*", dead_letter = "dead", first_backoff = "5m", where = "json.a == 1"}"""
    async with empty_cluster() as bus:
        await apply(bus, text)
        assert await warnings(bus, text) == []
        assert await passes(bus, text, strict=True)


async def test_unnamed_entries_and_fixed_settings_stay_but_fail_the_strict_check(bus):
    before = await exported(bus)
    for omitted in (
        "partitions = 6",
        'ordering = "key"',
        'value = "report"',
        '[grants.shop]\npublish = ["rentals"]',
    ):
        text = EXAMPLE.replace(omitted, "")
        assert await apply(bus, text, strict=True) == []
        assert len(await warnings(bus, text, strict=True)) == 1
        assert not await passes(bus, text, strict=True)
    assert await passes(bus, text, strict=True, names=["rentals*"])
    assert await exported(bus) == before


async def test_a_handler_can_own_the_options_that_its_section_omits(bus):
    text = EXAMPLE.replace('ordering = "key"', "handler_owns_omitted = true")
    await apply(bus, 'groups.dunning.ack_timeout = "10s"')
    assert await warnings(bus, text) == []
    assert await passes(bus, text, strict=True)
    await apply(bus, "groups.dunning.attempts = 2")
    (change,) = await apply(bus, text, strict=True)
    assert change.after == change.before | {"attempts": 5}


async def test_the_last_administrator_can_be_replaced_in_one_run(bus):
    await bus.allow("old", "manage", "*")
    text = '[grants.old]\n[grants.new]\nmanage = "*"'
    await apply(bus, text, strict=True)
    assert [each.identity for each in await bus.grants() if each.action == "manage"] == ["new"]
    assert await passes(bus, text, strict=True, names=["old", "new"])


@pytest.mark.parametrize(
    ("line", "stops"), [("", False), ('idempotency_ttl = "none"', True), ('idempotency_ttl = "1h"', False)]
)
async def test_the_removal_of_an_idempotency_ttl_warns_that_outboxes_stop(line, stops):
    async with empty_cluster() as bus:
        await bus.create_topic("orders", idempotency_ttl="2d")
        (change,), _ = await plan_of(bus, f"[topics.orders]\n{line}", strict=True)
    assert ("all outboxes stop publishing" in str(change.warnings)) == stops
