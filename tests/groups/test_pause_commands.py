"""The commands pause and resume a group, warn of what goes on, and give the right advice during the pause."""

import json

import pytest

from holdfast import Breaker, GroupDefinition, Nack, ParkRecord, Retry, connect_sync
from holdfast.errors import UnavailableError
from holdfast.testing import TestBus
from tests.docs.mistakes import PAGE
from tests.support.advice import printed_commands, recipe


@pytest.fixture
def shop(advice):
    advice.topics("orders", partitions=1)
    definition = GroupDefinition(topics="orders", ordering="key", retry=Retry(initial=1, maximum=1))
    advice.bus.create_group("billing", definition)
    return advice


def start_worker(shop):
    handled = []

    @shop.test.subscriber("orders", group="billing", ordering="key", ack_timeout=120)
    def bill(order: dict):
        handled.append(order["n"])

    return handled


def findings(shop, status=3):
    return {
        each["kind"]: each for each in json.loads(shop.run("doctor --json", status=status).out)["findings"]
    }


def test_the_manuals_commands_stop_and_continue_a_worker(shop):
    handled = start_worker(shop)
    before = shop.publish("orders")
    pause, resume = recipe("operate/pause.md", "Pause a group")
    printed = shop.run(pause)
    assert "no record is in flight" in printed.out
    assert "warning" not in printed.err
    assert printed_commands(printed) == [resume]
    shop.publish("orders")
    shop.test.advance(60)
    assert shop.run(pause).out == printed.out, "a repeat has changed the time of the pause"
    assert handled == before
    assert shop.run(resume).out == "resumed billing\n"
    shop.test.settle()
    assert handled == shop.published["orders"]
    assert shop.run(resume).out == "billing was not paused\n"
    assert [(it.action, it.before, it.after) for it in shop.bus.changes(limit=2)] == [
        ("resume group", {"paused": True}, {"paused": False}),
        ("pause group", {"paused": False}, {"paused": True}),
    ]


def test_a_wait_that_times_out_leaves_the_group_paused(shop):
    shop.publish("orders", 2)
    held = shop.bus.receive("billing", 2, wait=5)
    printed = shop.run("group pause billing")
    assert "2 records are still in flight" in printed.out
    (waiting,) = printed_commands(printed, "group pause")
    assert "stays paused, but 2 records" in shop.run(f"{waiting} --timeout 200ms", status=1).err
    assert shop.bus.group("billing").paused_at
    shop.bus.settle([each.token for each in held])
    assert json.loads(shop.run(f"{waiting} --json").out)["in_flight"] == 0


def test_a_pause_survives_a_strict_apply_a_deploy_and_a_restart(shop, tmp_path):
    since = shop.test.pause_group("billing").paused_at
    path = tmp_path / "bus.toml"
    path.write_text(
        "[topics.orders]\npartitions = 1\n"
        '[groups.billing]\ntopics = ["orders"]\nordering = "key"\nmax_retrying = 7\n'
    )
    shop.run(f"apply {path} --strict --yes")
    shop.run(f"apply {path} --strict --check")
    handled = start_worker(shop)
    shop.publish("orders")
    shop.test.restart_broker()
    shop.test.advance(30)
    group = shop.bus.group("billing")
    assert (group.definition.max_retrying, group.definition.ack_timeout) == (7, 120)
    assert (group.paused_at, handled) == (since, [])
    shop.test.resume_group("billing")
    shop.test.settle()
    assert handled == shop.published["orders"]


def test_the_warnings_name_the_time_that_is_left_and_only_this_groups_limit(shop):
    shop.topics("other", retention="1h")
    shop.bus.change_topic("orders", retention="8h", retention_size="1GiB", backlog=["billing=9,9h", "mail=7"])
    shop.publish("orders")
    shop.test.advance("3h")
    age, size, backlog = (it for it in shop.run("group pause billing").err.splitlines() if "warning" in it)
    assert "waiting records of orders in 5 h" in age
    assert "GiB in a partition" in size
    assert "will refuse publishers once the group is 9 records or 9h behind" in backlog


def test_the_warnings_of_many_topics_begin_with_the_most_urgent(shop):
    for number in range(8):
        shop.topics(f"log{number}", retention=f"{9 - number}h")
    shop.bus.create_group("logs", GroupDefinition(patterns="log*", semantics="at_most_once"))
    prefetch, first, *_, last = json.loads(shop.run("group pause logs --json").out)["warnings"]
    assert ("at-most-once" in prefetch, "log7" in first, "3 more topics" in last) == (True, True, True)


def test_a_failed_check_does_not_prevent_the_pause(shop, monkeypatch):
    async def fail(*_, **__):
        raise UnavailableError("no answer")

    monkeypatch.setattr("holdfast.Client.topics", fail)
    assert "were not checked: no answer" in shop.run("group pause billing").err
    assert shop.bus.group("billing").paused_at


@pytest.mark.parametrize("has_worker", [False, True])
def test_a_paused_group_is_neither_late_nor_stuck(shop, has_worker):
    shop.publish("orders")
    shop.bus.settle(nacks=[Nack(each.token, error="down") for each in shop.bus.receive("billing", 1, wait=5)])
    shop.test.advance(40)
    assert "stuck" in findings(shop)
    shop.run("group pause billing")
    if has_worker:
        start_worker(shop)
    shop.test.advance(400)
    found = shop.bus.diagnose_group("billing")
    assert (found.bottleneck, found.more_workers_help, found.waiting) == ("paused", False, 4)
    assert (found.stuck, found.overdue_seconds) == (0, 0)
    assert findings(shop, 0) == {}
    for line in (
        "doctor",
        "group describe billing",
        "group update billing --attempts 0",
        "group retry billing --all",
        "group retry billing orders[0]@0",
    ):
        printed = shop.run(line)
        assert "paused since 20" in printed.out + printed.err, line
        assert printed_commands(printed, "group resume") == ["holdfast group resume billing"]
        assert "more workers" not in printed.out
    assert "PAUSED SINCE" in shop.run("group list --lag").out


def test_doctor_warns_of_losses_and_of_a_long_pause(shop):
    shop.bus.change_topic("orders", retention="1h")
    shop.publish("orders")
    shop.run("group pause billing")
    shop.test.advance("23h")
    ((kind, loss),) = findings(shop).items()
    assert (kind, "workers" in loss["advice"]) == ("group_missed", False)
    shop.test.advance("2h")
    shop.run(findings(shop)["long_pause"]["command"])
    assert "long_pause" not in findings(shop)


def test_a_deletion_says_that_it_ends_the_pause(shop):
    shop.run("group pause billing")
    assert "the pause is deleted too" in shop.run("group delete billing --yes").err
    assert "UNKNOWN_GROUP" in shop.run("group pause billing", status=1).err


def test_the_runbooks_pause_keeps_a_running_worker_from_garbage_and_follows_a_seek(shop, tmp_path):
    handled = start_worker(shop)
    position = shop.bus.group_position("billing")
    first = shop.publish("orders")
    pause, resume = (printed_commands(PAGE, f"group {verb}")[0] for verb in ("pause", "resume"))
    shop.run(pause.replace("GROUP", "billing"))
    shop.publish("orders", bad=True)
    good = shop.publish("orders")
    shop.run(f"withdraw orders --from earliest --to latest --where 'has(json.bad)' --save {tmp_path}/x --yes")
    shop.run(f"group seek billing --to {position} --yes")
    shop.test.advance(30)
    assert handled == first
    shop.run(resume.replace("GROUP", "billing"))
    shop.test.settle()
    assert handled == first + first + good


def test_a_named_replay_names_the_pause_of_its_group(shop):
    shop.publish("orders")
    shop.bus.seek_group("billing", to="latest")
    shop.bus.start_replay("fix", "billing", start="earliest")
    shop.test.advance(120)
    assert "replay_waits" in findings(shop)
    shop.run("group pause billing")
    assert "group billing is paused" in shop.run("group replay describe fix").out
    assert findings(shop, 0) == {}


def test_doctor_still_reports_a_parked_record_whose_restore_waits_for_the_resume(shop):
    @shop.test.subscriber("orders", group="billing", ordering="key")
    def bill(order: dict):
        raise ParkRecord

    shop.publish("orders", 1)
    shop.run("group pause billing")
    assert "stuck" in findings(shop)
    assert "paused since" in shop.run("group restore billing --all").err
    assert findings(shop, 0) == {}


def test_a_backlog_limit_applies_until_the_paused_workers_have_stopped(shop):
    shop.bus.change_topic("orders", backlog=["billing=2m"])
    start_worker(shop)
    shop.run("group pause billing")
    shop.publish("orders", 1)
    shop.test.advance(180)
    assert [(it.state, it.used > 1) for it in shop.bus.topic("orders").backlogs] == [("limits", True)]
    shop.test.kill(*shop.test.members)
    shop.test.advance(180)
    assert [it.state for it in shop.bus.topic("orders").backlogs] == ["no members"]


@pytest.mark.parametrize("is_replay", [False, True])
def test_a_wait_that_times_out_leads_to_the_busy_worker(shop, is_replay):
    clock = shop.test.clock
    shop.publish("orders", 1)
    if is_replay:
        shop.received("billing")
        shop.bus.start_replay("fix", "billing", start="earliest")

    @shop.test.subscriber("orders", group="billing", ordering="key", on_replay="run")
    async def bill(order: dict):
        await clock.sleep(60)

    shop.test.advance(10)
    (look,) = printed_commands(shop.run("group pause billing --wait --timeout 200ms", status=1))
    (member,) = shop.bus.group("billing").members
    assert f"in flight at worker {member.name or member.id}" in shop.run(look).out
    shop.test.advance(60)
    assert "in flight" not in shop.run(look).out


def test_a_wait_does_not_undo_an_early_resume(shop, monkeypatch):
    async def resume(bus, *_):
        await bus.resume_group("billing")
        return []

    monkeypatch.setattr("holdfast.operations.pauses.pause_warnings", resume)
    assert "somebody has resumed" in shop.run("group pause billing --wait", status=1).err
    assert shop.bus.group("billing").paused_at is None


def test_unpause_resumes(shop):
    shop.bus.pause_group("billing")
    assert shop.run("group unpause billing").out == "resumed billing\n"


@pytest.mark.parametrize("earlier", [0, 2])
def test_a_test_bus_pauses_a_handler_that_has_not_run_yet(earlier):
    bus, handled = connect_sync("testbus:1", lazy=True), []

    @bus.subscriber("orders", group="billing", ordering="key", retry=Retry(attempts=2), dead_letter="dead")
    def bill(order: int):
        handled.append(order)

    with TestBus(bus) as test:
        for order in range(earlier):
            test.publish("orders", order, "ada")
        bus.pause_group("billing", wait=True)
        test.publish("orders", earlier, "ada")
        test.advance(60)
        assert handled == []
        test.resume_group("billing")
        test.settle()
        assert handled == list(range(earlier + 1))


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_retry_names_an_open_breaker_and_a_resume_ends_its_rest(shop, is_paused):
    handled, is_down = [], True

    @shop.test.subscriber("orders", group="billing", ordering="key", breaker=Breaker(failures=3, rest=300))
    def bill(order: int):
        if is_down:
            raise ConnectionError
        handled.append(order)

    for order in range(3):
        shop.test.publish("orders", order, str(order))
    shop.test.advance(10)
    is_down = False
    if is_paused:
        shop.run("group pause billing")
    advice = shop.run("group retry billing --all").err
    assert "the breaker is open in 1 worker" in advice
    shop.test.advance(10)
    assert handled == []
    shop.run("group pause billing")
    shop.run("group resume billing")
    shop.test.advance(1)
    assert sorted(handled) == [0, 1, 2]
    assert "breaker" not in shop.run("group retry billing --all").err


def test_a_retry_succeeds_although_the_search_for_a_breaker_fails(shop, monkeypatch):
    async def diagnose_group(*_, **__):
        raise UnavailableError("the leader has changed")

    monkeypatch.setattr("holdfast.Client.diagnose_group", diagnose_group)
    shop.run("group create idle --topic orders")
    assert "the leader has changed" in shop.run("group retry idle --all").err


def test_a_wait_that_gives_up_on_a_silent_caller_names_it(shop):
    shop.publish("orders")
    assert shop.bus.receive("billing", 1)
    shop.test.advance(60)
    assert "records may still be in flight" in shop.run("group pause billing").out
    shop.test.advance(35)
    assert "warning: worker 'receive' has fallen silent" in shop.run("group pause billing --wait").err
