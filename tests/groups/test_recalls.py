"""A member begins no prefetched record that the leader would no longer send."""

import asyncio
from contextlib import nullcontext

import pytest

from holdfast import GroupDefinition, Recalled, Retry, Revoking
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.group.shared import recalls
from holdfast.cluster.delivery.partition import flow
from holdfast.errors import FailedPreconditionError, UnavailableError
from tests.groups.recall_kit import ALL, GOOD, play
from tests.support.cold_mode import all_cold

ORDERINGS = ("partition", "key", "none")
MEMBERS = [*(("handler", each) for each in ORDERINGS), ("join", "partition")]
#: Each action comes with the records that may still begin, and the lag that remains.
ACTIONS = {
    "erase": (lambda it: it.bus.erase("t", "bad"), GOOD, 0),
    "skip": (lambda it: it.bus.skip_records("g", "t", 0, ALL[1::2]), GOOD, 0),
    "discard": (lambda it: it.bus.discard_record("g", "t[0]@1"), [0, *ALL[2:]], 0),
    "filter": (lambda it: it.change(where='key != "bad"'), GOOD, 0),
    "seek": (lambda it: it.bus.seek_group("g", to="latest"), [0], 0),
    "pause": (lambda it: it.bus.pause_group("g"), [0], 20),
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize(
    ("way", "ordering"), [pytest.param(*MEMBERS[0], marks=pytest.mark.quick), *MEMBERS[1:]]
)
def test_prefetched_records_do_not_run_after_an_operators_action(way, ordering, action):
    act, wanted, lag = ACTIONS[action]

    async def story(scene):
        await scene.start(way, ordering)
        await act(scene)
        begun = await scene.finish()
        assert (begun if ordering == "partition" else sorted(begun)) == wanted
        if ordering == "key":
            assert [n for n in begun if n % 2] == [n for n in wanted if n % 2]
        assert await scene.lag() == lag

    play(story)


@pytest.mark.parametrize("action", ["erase", "filter", "pause"])
def test_a_group_with_tenants_recalls(action):
    async def story(scene):
        await scene.start(ordering="key", group={"fair_by": "key"})
        await ACTIONS[action][0](scene)
        assert sorted(await scene.finish()) == ACTIONS[action][1]

    play(story)


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_lower_rate_holds_for_prefetched_records(ordering):
    async def story(scene):
        await scene.start(ordering=ordering)
        await scene.change(rate_limit="1/h")
        assert len(await scene.finish()) == 2

    play(story)


def test_a_lower_rate_of_tenants_holds_for_prefetched_records():
    async def story(scene):
        await scene.start(ordering="none", group={"fair_by": "key"})
        await scene.change(tenant_rate="1/h")
        assert sum(n % 2 for n in await scene.finish()) == 1

    play(story)


def test_a_seek_back_without_ordering_runs_each_waiting_record_once_and_refuses_no_release(caplog):
    async def story(scene):
        await scene.start(ordering="none")
        await scene.change(max_unacked=5)
        await scene.bus.seek_group("g", to="earliest")
        assert sorted(await scene.finish()) == [0, *ALL]
        assert "not delivered" not in caplog.text

    play(story)


@pytest.mark.parametrize("action", ["erase", "pause", "rate"])
@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_member_that_has_missed_a_recall_is_asked_when_it_returns(action, has_new_leader, monkeypatch):
    missed = []

    def lose(state, session):
        session.holder.recalls_due.clear()
        missed.append(session)

    async def story(scene):
        await scene.start()
        with monkeypatch.context() as patch:
            patch.setattr(recalls, "take_message", lose)
            await (scene.change(rate_limit="1/h") if action == "rate" else ACTIONS[action][0](scene))
            await asyncio.sleep(0.2)
        if has_new_leader:
            scene.kill_leader()
            await asyncio.sleep(3)
        else:
            missed[0].end(UnavailableError("the connection broke"))
        assert await scene.finish() == ([0, 1] if action == "rate" else ACTIONS[action][1])

    play(story, nodes=3 if has_new_leader else 1)


def test_changes_that_concern_no_held_record_recall_nothing():
    async def story(scene):
        await scene.start()
        await scene.bus.publish("dead", b"", "other")
        await scene.bus.erase("dead", "other")
        await scene.change(ack_timeout=60)
        scene.kill_leader()
        await asyncio.sleep(3)
        assert await scene.finish() == ALL
        assert not (await scene.bus.group("g")).redeliveries

    play(story, nodes=3)


def test_many_recalls_charge_nothing_run_no_hook_and_have_their_own_count(monkeypatch):
    hooks, times = [], 5
    monkeypatch.setattr(flow, "MOST_RELEASES", times - 1)

    async def hook(partitions):
        hooks.append(partitions)

    async def story(scene):
        await scene.start(on_assigned=hook, on_revoked=hook)
        for _ in range(times):
            await scene.bus.pause_group("g")
            await scene.bus.resume_group("g")
            await asyncio.sleep(0.1)
        assert await scene.finish() == ALL
        assert len(hooks) == 1
        assert (await scene.bus.group("g")).redeliveries == {"recall": 20 * times}

    play(story)


def test_a_loop_is_told_of_a_recall_and_of_no_handover():
    async def story(scene):
        events = []
        await scene.start("join", on_event=events.append)
        await scene.bus.pause_group("g")
        await scene.finish()
        assert [each for each in events if isinstance(each, Recalled | Revoking)] == [Recalled((("t", 0),))]

    play(story)


@pytest.mark.parametrize("way", ["handler", "join", "subscribe"])
def test_a_member_logs_a_pause_and_its_end_once_despite_a_new_leader(way, caplog):
    async def story(scene):
        await scene.start(way)
        await scene.bus.pause_group("g")
        assert await scene.finish() == [0]
        scene.kill_leader()
        await asyncio.sleep(3)
        assert scene.begun == [0]
        await scene.bus.resume_group("g")
        assert await scene.finish() == ALL
        assert caplog.text.count("group g: the group is paused") == 1
        assert caplog.text.count("group g: the group has been resumed") == 1

    play(story, nodes=3)


def test_a_named_replay_pauses_with_its_group():
    async def story(scene):
        await scene.start(ordering="none", on_replay="run")
        await scene.finish()
        scene.begun.clear()
        scene.gate.clear()
        await scene.bus.start_replay("again", group="g", start="earliest")
        await asyncio.sleep(2)
        await scene.bus.pause_group("g")
        assert await scene.finish() == [0]
        await scene.bus.resume_group("g")
        assert sorted(await scene.finish()) == ALL

    play(story)


def test_every_receive_says_that_the_group_is_paused_and_acks_count(caplog):
    async def story(scene):
        bus = scene.bus
        await scene.start(None, "none")
        (held,) = await bus.receive("g")
        await bus.pause_group("g")
        for acks in ([held.token], []):
            got = await bus.receive("g", acks=acks)
            assert (got, got.is_paused, got.refused) == ([], True, {})
        waiting = asyncio.create_task(bus.receive("g", wait=20))
        await asyncio.sleep(1)
        await bus.resume_group("g")
        got = await asyncio.wait_for(waiting, 1)
        assert ([each.record.offset for each in got], got.is_paused) == ([1], False)
        assert caplog.text.count("the group is paused") == caplog.text.count("has been resumed") == 1

    play(story)


@pytest.mark.parametrize("rows", ["warm", "cold until the welcome", "cold until the hello"])
def test_a_new_leader_grants_the_claims_behind_erased_records_whose_skip_was_not_stored(rows, monkeypatch):
    async def story(scene):
        await scene.start(None)
        await scene.bus.erase("t", "k0")
        with monkeypatch.context() as patch:
            patch.setattr(Skipping, "_store", lambda *_: None)
            await scene.add_worker()
            scene.kill_leader()
        await asyncio.sleep(3)
        assert await scene.finish() == ALL[1:]

    if rows == "cold until the welcome":
        monkeypatch.setattr("holdfast.rpc.services.consume.subscribe.load_claimed_rows", lambda *_: None)
    elif rows == "cold until the hello":  # The welcome then has no need to wait for the disk.
        monkeypatch.setattr("holdfast.storage.views.waiting", lambda reader: reader)
    with nullcontext() if rows == "warm" else all_cold():
        play(story, nodes=3)


@pytest.mark.parametrize(("key", "named"), [("k0", ("g",)), ("bad", ())], ids=["running", "prefetched"])
def test_an_erase_names_a_group_only_if_its_worker_keeps_an_erased_record(key, named):
    async def story(scene):
        await scene.start()
        assert (await scene.bus.erase("t", key)).holding_groups == named

    play(story)


def test_an_erase_names_an_at_most_once_group():
    async def story(scene):
        await scene.start("join", "none", {"semantics": "at_most_once"})
        assert (await scene.bus.erase("t", "bad")).holding_groups == ("g",)

    play(story)


def test_an_erase_names_a_group_whose_caller_got_records_from_an_earlier_leader():
    async def story(scene):
        await scene.start(None, "none")
        await scene.bus.receive("g", 5)
        scene.kill_leader()
        assert (await scene.bus.erase("t", "bad")).holding_groups == ("g",)

    play(story, nodes=3)


@pytest.mark.parametrize("ordering", ORDERINGS)
def test_a_recall_charges_no_record_behind_a_hanging_call(ordering):
    async def story(it):
        await it.start("join", ordering, {"max_lease": 2, "retry": Retry(attempts=1), "dead_letter": "dead"})
        await asyncio.sleep(3)
        await it.bus.discard_record("g", "t[0]@20")
        await asyncio.sleep(5)
        assert [letter.value async for letter in it.bus.dead_letters("dead")] == [b"0"]

    play(story)


def test_an_erase_recalls_once_however_long_the_call_of_its_record_runs():
    async def story(it):
        await it.start()
        await it.bus.erase("t", "k0")
        for topic in "uvw":
            await asyncio.sleep(0.5)
            await it.bus.create_topic(topic)
        await it.finish()
        await asyncio.sleep(10)
        assert (await it.bus.group("g")).redeliveries == {"recall": 20}

    play(story)


def test_a_discard_keeps_the_start_of_a_group_that_has_not_begun():
    async def story(it):
        await it.start(None)
        await it.bus.delete_group("g")
        await it.bus.create_group("g", GroupDefinition(topics="t", start=await it.bus.cut()))
        await it.bus.publish_many("t", [b"21", b"22", b"23"])
        with pytest.raises(FailedPreconditionError, match="older than the start"):
            await it.bus.discard_record("g", "t[0]@20")
        assert not (await it.bus.discard_record("g", "t[0]@22")).has_unknown_holders
        await it.add_worker("join")
        assert await it.finish() == [21, 23]

    play(story)


def test_a_discard_warns_of_a_caller_that_a_new_leader_has_not_met():
    async def story(it):
        await it.start(None, "none")
        await it.bus.receive("g", 5)
        it.kill_leader()
        assert (await it.bus.discard_record("g", "t[0]@2")).has_unknown_holders

    play(story, nodes=3)
