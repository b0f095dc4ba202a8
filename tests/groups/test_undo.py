"""The undo of a seek or a deletion restores which records were finished and parked."""

import json
import re
from dataclasses import replace
from functools import partial

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.client.transport.connection import Connection
from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.seeks import counts, plans
from holdfast.cluster.state import limits
from holdfast.errors import InvalidArgumentError, LimitExceededError
from holdfast.rpc.services.groups import undo
from holdfast.storage import flow_homes, saved_flows
from holdfast.storage.port import Table
from holdfast.testing.broker import LocalBroker
from holdfast.v1 import log_pb2
from holdfast.v1.methods import Groups

DAY = 86_400


class Shop:
    """Drives groups on the topic `t`, whose records hold their offsets."""

    def __init__(self, commands):
        self.run, self.bus, self.test, self._count = commands, commands.bus, commands.test, 0
        for topic in ("t", "dead"):
            self.bus.create_topic(topic, partitions=1)

    def create(self, ordering="key", **more):
        self.bus.create_group("g", GroupDefinition(topics="t", ordering=ordering, **more))

    def publish(self, keys):
        self.bus.publish_many("t", [{"n": self._count + at} for at in range(len(keys))], list(keys))
        self._count += len(keys)

    def work(self, group="g", **nacks):
        """Settle all that the group gets, and return its offsets. A kind of nack names its offsets."""
        got, kinds = [], {offset: kind for kind, offsets in nacks.items() for offset in offsets}
        while received := self.bus.receive(group, wait=0.1, max_records=500):
            pairs = [(it.token, kinds.get(it.record.offset)) for it in received]
            got += [it.record.offset for it in received]
            self.bus.settle(
                [token for token, kind in pairs if not kind],
                nacks=[Nack(token, "secret error", kind) for token, kind in pairs if kind],
            )
        self.test.advance(15)  # The caller leaves the group.
        return sorted(got)

    def stuck(self, **more):
        """Make a group that has parked offset 1, and finished the others of 0 to 3."""
        self.create(**more)
        self.publish("abcd")
        self.work(park=[1])

    def way_back(self, line):
        return re.search(r": (holdfast group (seek|create) .*)", self.run(f"{line} --yes").err)[1]

    def parked(self, group="g"):
        return [each.offset for each in self.bus.retries(group, parked=True)]

    def read(self, look):
        with self.test._bus._broker.store.read() as reader:
            return look(reader)

    def rows(self):
        return self.read(lambda r: (r.count(Table.ACKS), r.count(Table.RETRIES)))


@pytest.fixture
def shop(commands):
    return Shop(commands)


@pytest.fixture
def _level_11(monkeypatch):
    monkeypatch.setattr("holdfast.testing.bus.LocalBroker", partial(LocalBroker, level=11))


@pytest.fixture
def _no_room(monkeypatch):
    monkeypatch.setitem(limits._OF_LEVEL, 12, replace(limits.limits_of(12), max_saved_rows=2))


@pytest.mark.parametrize("to", ["earliest", "latest"])
@pytest.mark.parametrize("printer", ["the command", "changes"])
def test_an_undo_restores_the_finished_and_the_parked_records(shop, to, printer):
    shop.stuck()
    shop.publish("e")
    back = shop.way_back(f"group seek g --to {to}")
    assert shop.parked() == []
    back = back if printer == "the command" else shop.bus.changes("group:g")[0].undo[0]
    said = shop.run(f"{back} --yes").err
    assert f"brings back {'1 skipped record' if to == 'latest' else '0 skipped records'}," in said
    assert "skips 0 unsettled records, and repeats 0 settled records" in said
    assert (shop.parked(), shop.work()) == ([1], [4])
    assert "warning" not in shop.run(f"{back} --yes").err
    assert (shop.parked(), shop.work()) == ([1], []), "a repeated undo changes nothing"


@pytest.mark.parametrize(("ordering", "again"), [("none", []), ("key", [3]), ("partition", [2, 3, 4])])
def test_what_was_handled_since_stays_finished_unless_the_order_needs_it(shop, ordering, again):
    shop.create(ordering)
    shop.publish("ab")
    back = shop.way_back("group seek g --to latest")
    shop.publish("cbd")
    assert shop.work() == [2, 3, 4]
    preview = json.loads(shop.run(f"{back} --dry-run --json").out)
    assert (preview["returned"], preview["again_for_order"]) == (2, len(again))
    shop.run(f"{back} --yes")
    assert shop.work() == [0, 1, *again]


def test_only_a_record_that_is_finished_while_the_undo_runs_comes_again(shop, monkeypatch):
    shop.create("none")
    shop.publish("a")
    back = shop.way_back("group seek g --to latest")
    shop.publish("bc")
    early, late = shop.bus.receive("g", wait=0.1, max_records=2)
    shop.bus.settle([early.token])
    prepare, client, settled = undo.prepare, shop.test._bus._client, []

    async def prepare_and_finish(*arguments):
        await prepare(*arguments)
        settled.append(await client.settle([late.token]))

    monkeypatch.setattr(undo, "prepare", prepare_and_finish)
    shop.run(f"{back} --yes")
    assert (len(settled), shop.work()) == (1, [0, 2])


@pytest.mark.parametrize(
    ("mistake", "option", "slow_method"),
    [
        ("group seek g --to latest", "--yes", Groups.SeekGroup),
        ("group seek g --to latest", "--dry-run", Groups.PreviewSeek),
        ("group delete g", "", Groups.PutGroup),
    ],
    ids=["seek", "preview", "create"],
)
def test_the_printed_undo_has_the_time_to_read_a_large_group(shop, monkeypatch, mistake, option, slow_method):
    shop.stuck()
    back, call, timeouts = shop.way_back(mistake), Connection.call, {}

    def note_timeout(connection, method, request, timeout=None, *arguments, **options):
        timeouts[method.path] = timeout
        return call(connection, method, request, timeout, *arguments, **options)

    monkeypatch.setattr(Connection, "call", note_timeout)
    shop.run(f"{back} {option}")
    assert timeouts[slow_method.path] > 60


def test_what_the_budget_cannot_check_comes_again_and_is_counted(shop, monkeypatch):
    monkeypatch.setattr(plans, "PLAN_WORK", 0)
    shop.create()
    shop.publish("a")
    back = shop.way_back("group seek g --to latest")
    shop.publish("bc")
    shop.work()
    assert "repeats 2 settled records" in shop.run(f"{back} --yes").err
    assert shop.work() == [0, 1, 2]


def test_parked_records_that_were_handled_since_stay_finished(shop, monkeypatch):
    monkeypatch.setattr(plans, "STEP_ROWS", 8)
    shop.create("none")
    shop.publish("k" * 60)
    shop.work(park=range(0, 60, 2))
    back = shop.way_back("group seek g --to earliest")
    shop.work(park=[20])
    shop.run(f"{back} --yes")
    assert (shop.parked(), shop.work()) == ([20], [])
    assert [(it.floor, it.settled_above, it.retrying) for it in shop.bus.group("g").partitions] == [
        (20, 39, 1)
    ]


def test_a_redriven_copy_that_a_seek_has_skipped_is_not_lost_by_the_undo(shop):
    shop.create("none", dead_letter="dead")
    shop.publish("ab")
    shop.work(reject=[0])
    shop.bus.redrive_dead_letters("dead", force=True)
    back = shop.way_back("group seek g --to earliest")
    assert shop.work(park=[0]) == [0, 1]
    shop.run(f"{back} --yes")
    assert shop.work() == [2]


def test_an_undo_can_be_undone(shop):
    shop.stuck()
    back = shop.way_back("group seek g --to earliest")
    shop.run(f"{shop.way_back(back)} --yes")
    assert shop.work() == [0, 1, 2, 3]


def test_a_seek_that_is_repeated_after_a_lost_answer_keeps_the_first_state(shop):
    shop.stuck()
    back = replace(shop.bus.group_position("g"), undo_id=7)
    for _ in range(2):
        shop.bus.seek_group("g", None, "latest", undo_id=7)
    shop.bus.seek_group("g", None, back)
    assert (shop.parked(), shop.work()) == ([1], [])


def test_a_repeated_undo_says_so_and_offers_no_way_back_that_would_repeat_records(shop):
    shop.stuck()
    back = shop.way_back("group seek g --to latest")
    shop.run(f"{back} --yes")
    said = shop.run(f"{back} --yes").err
    newest = shop.run("changes group:g --limit 1").out
    assert ("no undo: the position stayed" in newest, "holdfast group seek" in newest) == (True, False)
    assert ("was done already" in said, "to move back" in said) == (True, False)
    assert (shop.parked(), shop.work()) == ([1], [])


def test_an_undo_that_the_log_holds_twice_keeps_the_work_in_between(shop, monkeypatch):
    shop.stuck()
    back = shop.way_back("group seek g --to latest")
    broker, entries = shop.test._bus._broker, []
    apply = broker.apply
    with monkeypatch.context() as patch:
        patch.setattr(broker, "apply", lambda entry: entries.append(entry) or apply(entry))
        shop.run(f"{back} --yes")
    shop.publish("xy")
    assert (len(shop.work()), bool(entries)) == (2, True)
    for entry in entries:
        apply(entry)
    assert (shop.parked(), shop.work()) == ([1], [])


@pytest.mark.parametrize("undo_id", [-1, 1 << 63, "7", 7])
def test_a_bad_id_or_that_of_another_group_is_refused(shop, undo_id):
    shop.stuck()
    shop.bus.create_group("h", GroupDefinition(topics="t"))
    shop.bus.delete_group("h", undo_id=7)
    with pytest.raises(InvalidArgumentError, match="undo_id"):
        shop.bus.seek_group("g", None, "latest", undo_id=undo_id)
    assert shop.parked() == [1]


def test_a_position_without_an_id_repeats_all_from_there_on(shop):
    shop.stuck()
    position = shop.bus.group_position("g")
    shop.bus.seek_group("g", None, "latest")
    shop.bus.seek_group("g", None, position)
    assert shop.work() == [1, 2, 3]


@pytest.mark.parametrize("name", ["g", "renamed"])
def test_a_deleted_group_comes_back_with_its_records_under_any_name(shop, name):
    shop.stuck()
    shop.publish("be")
    shop.run(shop.way_back("group delete g").replace("create g ", f"create {name} "))
    shop.test.advance(2 * DAY)
    assert (shop.parked(name), shop.work(name)) == ([1], [5])
    shop.bus.restore_parked(name)
    assert shop.work(name) == [1, 4]


def test_a_group_that_is_created_again_with_an_order_keeps_its_parked_record_ahead(shop):
    shop.stuck(ordering="none")
    shop.publish("be")
    shop.run(f"{shop.way_back('group delete g')} --ordering key")
    assert (shop.parked(), shop.work()) == ([1], [5])


def test_a_new_group_of_a_renamed_group_s_name_meets_none_of_its_rows(shop):
    shop.stuck()
    shop.run(shop.way_back("group delete g").replace("create g ", "create renamed "))
    shop.test.advance(2 * DAY)
    shop.create(start="earliest")
    assert (shop.parked(), shop.work(), shop.parked("renamed")) == ([], [0, 1, 2, 3], [1])


@pytest.mark.parametrize("way", ["seek", "delete and create"])
def test_the_work_of_a_group_that_was_created_meanwhile_stays_finished(shop, way):
    shop.stuck()
    shop.publish("e")
    create = shop.way_back("group delete g")
    shop.create(start="latest")
    shop.work()
    shop.publish("f")
    assert shop.work() == [5]
    if way == "seek":
        shop.run(f"group seek g --yes --to {re.search(r'position:[^ ]+', create)[0]}")
    else:
        shop.bus.delete_group("g")
        shop.run(create)
    assert (shop.parked(), shop.work()) == ([1], [4])


@pytest.mark.parametrize("line", ["group seek g --to latest", "group delete g"])
def test_a_state_is_kept_for_a_day_and_then_the_undo_warns_first(shop, line, caplog):
    shop.stuck()
    back = shop.way_back(line)
    shop.test.advance(DAY - 600)
    assert shop.rows() == (1, 1)
    shop.test.advance(7_200)
    assert shop.rows() == (0, 0)
    assert shop.read(lambda r: (saved_flows.total(r), flow_homes.idle_retries(r))) == (0, 0)
    said = shop.run(back + " --yes" * ("seek" in line)).err
    assert ("warning: this undo is not exact" in said, said.count("not exact")) == (True, 1), said
    assert "not exact" not in caplog.text, "outside of tests, the client's log goes to the terminal too"
    assert shop.work() == [1, 2, 3]


@pytest.mark.usefixtures("_no_room")
def test_without_room_both_the_seek_and_the_undo_say_so_before_they_act(shop):
    shop.stuck()
    seek = shop.run("group seek g --to latest", answer=True)
    assert "no room" in seek.questions[0]
    undo = shop.run(re.search(r": (holdfast group seek .*)", seek.err)[1], answer=True)
    assert "this undo is not exact" in undo.questions[0]
    assert shop.work() == [1, 2, 3]
    shop.test.advance(3_600)
    assert shop.rows() == (0, 0)


def test_the_saved_rows_of_a_deleted_topic_go_with_it(shop):
    shop.stuck()
    shop.bus.seek_group("g", None, "earliest")
    shop.work(park=[0, 2])
    shop.bus.delete_topic("t")
    shop.test.advance(600)
    assert (shop.rows(), shop.read(flow_homes.idle_retries)) == ((0, 0), 0)
    shop.test.advance(2 * DAY)
    left = shop.read(lambda r: list(r.scan_keys(Table.CURSORS)))
    assert not [key for key in left if re.match(rb"(home|reader|saved.*|trash)/", key)]


def test_an_erase_takes_the_saved_error_of_its_record(shop):
    shop.stuck()
    back = shop.way_back("group seek g --to latest")
    shop.bus.erase(["t"], "b")
    shop.test.advance(600)
    assert shop.rows()[1] == 0
    shop.run(f"{back} --yes")
    assert (shop.parked(), shop.work()) == ([], [])


@pytest.mark.usefixtures("_level_11")
def test_below_level_12_a_seek_warns_first_and_raises_its_floors_ahead_of_its_steps(shop, monkeypatch):
    shop.create("none")
    shop.publish("k" * 1_200)
    shop.work(park=range(1_100))
    broker, floors = shop.test._bus._broker, []
    apply = broker.apply

    def noting(framed):
        result = apply(framed)
        floors.append(shop.read(lambda r: next(iter(r.scan(Table.OFFSETS)))[1]))
        return result

    monkeypatch.setattr(broker, "apply", noting)
    done = shop.run("group seek g --to latest", answer=True)
    assert "not be exact below feature level 12" in done.questions[0]
    assert "undo=" not in done.err
    assert [int.from_bytes(each) for each in floors[:3]] == [0, 1_200, 1_200]
    assert shop.rows() == (0, 0)


def test_a_preview_respects_the_filter_and_says_when_it_has_stopped(shop, monkeypatch):
    shop.create(where="json.n < 5")
    shop.publish("k" * 20)
    assert "skips 5 unsettled records," in shop.run("group seek g --to latest --dry-run").err
    handled = shop.work()
    assert f"repeats {len(handled)} settled" in shop.run("group seek g --to earliest --dry-run").err
    monkeypatch.setattr(counts, "COUNT_WORK", 0)
    assert "repeats up to 20 settled" in shop.run("group seek g --to earliest --dry-run").err


def test_a_preview_judges_the_records_after_one_that_takes_too_long(shop):
    shop.create(where="1 in json.items")
    shop.bus.publish_many("t", [{"items": items} for items in ([0] * 200_000, [0], [1], [0])], ["k"] * 4)
    assert "skips up to 2 unsettled records," in shop.run("group seek g --to latest --dry-run").err


@pytest.mark.parametrize(("ordering", "again"), [("none", []), ("key", [3])])
def test_the_undo_of_the_first_of_two_seeks_keeps_the_work_between_them(shop, ordering, again):
    shop.create(ordering)
    shop.publish("ab")
    back = shop.way_back("group seek g --to latest")
    shop.publish("cb")
    shop.work()
    shop.publish("d")
    shop.bus.seek_group("g", None, "latest")
    shop.publish("e")
    assert shop.work() == [5]
    preview = json.loads(shop.run(f"{back} --dry-run --json").out)
    assert (preview["returned"], preview["again_for_order"]) == (3, len(again))
    shop.run(f"{back} --yes")
    assert shop.work() == [0, 1, *again, 4]


@pytest.mark.parametrize(("is_second_undone", "again"), [(False, [1]), (True, [0, 1])])
def test_a_record_comes_again_if_an_older_one_of_its_key_was_handled_after_it(shop, is_second_undone, again):
    shop.create()
    shop.publish("a")
    first = shop.way_back("group seek g --to latest")
    shop.publish("a")
    assert shop.work() == [1]
    second = shop.way_back("group seek g --to earliest")
    assert shop.work(park=[1]) == [0, 1]
    if is_second_undone:
        shop.run(f"{second} --yes")
    shop.run(f"{first} --yes")
    assert shop.work() == again


def test_the_undo_of_an_undo_keeps_the_new_records_that_were_handled(shop):
    shop.create("none")
    shop.publish("ab")
    forth = shop.way_back(shop.way_back("group seek g --to latest"))
    shop.publish("cd")
    assert shop.work(park=[3]) == [0, 1, 2, 3]
    shop.run(f"{forth} --yes")
    assert shop.work() == [3]


@pytest.mark.parametrize("is_skipped", [False, True])
def test_an_undo_leaves_a_newer_topic_alone_unless_a_seek_has_skipped_in_it(shop, is_skipped):
    shop.bus.create_group("g", GroupDefinition(patterns="t*", ordering="none"))
    shop.publish("a")
    back = shop.way_back("group seek g --to latest")
    shop.test.advance(1)
    shop.bus.create_topic("t2", partitions=1)
    shop.bus.publish_many("t2", [1, 2])
    if is_skipped:
        shop.bus.seek_group("g", None, "latest")
    else:
        assert shop.work() == [0, 1]
    said = shop.run(f"{back} --yes").err
    assert shop.work() == ([0, 0, 1] if is_skipped else [0])
    assert ("warning" in said) == is_skipped, said


def test_a_preview_applies_no_filter_to_a_topic_that_the_group_does_not_read(shop):
    shop.create(where="json.n == 1")
    shop.bus.publish_many("dead", [{"n": n} for n in range(3)])
    assert [it.skipped for it in shop.bus.seek_effects("g", {("dead", 0): 3}).partitions] == [3]


def test_a_refused_undo_of_another_group_leaves_no_work_in_the_state_of_a_living_group(shop, monkeypatch):
    shop.stuck(ordering="none")
    shop.publish("e")
    back = shop.way_back("group seek g --to latest")
    shop.bus.create_group("h", GroupDefinition(topics="t", ordering="none", start="earliest"))
    shop.work("h", park=[1])
    shop.bus.delete_group("h")
    definition = GroupDefinition(topics="t", ordering="none", start=re.search(r"position:[^ ]+", back)[0])
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.cluster.state.saving.check_retry_room", _refuse)
        with pytest.raises(LimitExceededError):
            shop.bus.create_group("h", definition)
    shop.run(f"{back} --yes")
    assert (shop.parked(), shop.work()) == ([1], [4])


@pytest.mark.parametrize("line", ["group delete g", "group seek g --to latest"])
def test_a_seek_of_the_wrong_group_is_refused_and_leaves_the_owner_its_undo(shop, line):
    shop.stuck()
    position = re.search(r"position:[^ ]+", shop.way_back(line))[0]
    shop.create()
    shop.bus.create_group("h", GroupDefinition(topics="t", start="latest"))
    for option in ("--dry-run", "--yes"):
        said = shop.run(f"group seek h --to {position} {option}", status=1).err
        assert ("undo of group 'g'" in said, "to move back" in said) == (True, False)
    with pytest.raises(InvalidArgumentError, match="undo of group 'g'"):
        shop.bus.seek_group("h", None, position)
    assert shop.work("h") == []
    shop.run(f"group seek h --yes --to {re.sub(r':undo=[0-9a-f]+', '', position)}")
    shop.run(f"group seek g --yes --to {position}")
    assert (shop.parked(), shop.work(), shop.work("h")) == ([1], [], [1, 2, 3])


def test_the_question_names_the_deleted_group_whose_undo_a_seek_uses_up(shop):
    shop.stuck()
    seek = f"group seek h --to {re.search(r'position:[^ ]+', shop.way_back('group delete g'))[0]}"
    shop.bus.create_group("h", GroupDefinition(topics="t", start="earliest"))
    assert "uses up the undo of the deleted group 'g'" in shop.run(seek, answer=True).questions[0]
    assert (shop.parked("h"), shop.work("h")) == ([1], [])
    shop.create(start="latest")
    assert shop.run(f"{seek} --yes").err.count("was done already") == 1


@pytest.fixture
def half_taken(shop, monkeypatch):
    """Return the position of the deleted `g`. `h` has handled all but offset 1, and failed to go there."""
    shop.stuck(ordering="none")
    shop.publish("e")
    position = re.search(r"position:[^ ]+", shop.way_back("group delete g"))[0]
    shop.bus.create_group("h", GroupDefinition(topics="t", ordering="none", start="earliest"))
    shop.work("h", park=[1])
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.cluster.state.saving.check_retry_room", _refuse)
        with pytest.raises(LimitExceededError):
            shop.bus.seek_group("h", None, position)
    return position


@pytest.mark.parametrize("name", ["g", "third"])
def test_no_other_group_skips_the_work_of_a_failed_takeover(shop, half_taken, name):
    said = shop.run(f"group create {name} --topic t --ordering none --start {half_taken}").err
    assert shop.work(name) == [1, 2, 3, 4]
    assert "this undo is not exact" in said


def test_a_failed_takeover_can_be_repeated(shop, half_taken):
    assert "not exact" not in shop.run(f"group seek h --yes --to {half_taken}").err
    assert (shop.parked("h"), shop.work("h")) == ([1], [])


def test_a_late_step_of_another_takeover_adds_nothing(shop, half_taken):
    (saved,) = shop.read(lambda r: list(saved_flows.scan(r)))
    late = log_pb2.SettleSavedOp(undo_id=saved.undo_id, successor="third")
    late.flows.add(topic_id=saved.topic_id, partition=0, base=1, runs=[0, 1])
    shop.test._bus._broker.apply(encode_op(log_pb2.Op(settle_saved=late)))
    assert shop.read(lambda r: list(saved_flows.scan(r))) == [saved]


def test_a_refused_renaming_leaves_the_old_group_its_exact_undo(shop, monkeypatch):
    shop.stuck()
    create = shop.way_back("group delete g")
    with monkeypatch.context() as patch:
        patch.setattr("holdfast.cluster.state.saving.check_retry_room", _refuse)
        with pytest.raises(LimitExceededError):
            shop.bus.create_group(
                "h", GroupDefinition(topics="t", start=re.search(r"position:[^ ]+", create)[0])
            )
    shop.run(create)
    assert (shop.parked(), shop.work()) == ([1], [])


def _refuse(*_):
    raise LimitExceededError("no room")
