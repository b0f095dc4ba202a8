"""No failure is dropped at a full table of retries, because the largest groups get no new records."""

from collections import Counter
from dataclasses import replace

import pytest

from holdfast import ParkRecord, Retry
from holdfast.cluster.delivery.group.shared.partitions import GroupPartitions
from holdfast.cluster.state.limits import StateLimits
from holdfast.text.diagnoses import explain
from tests.support.advice import printed_commands
from tests.support.console import shown_page, words

#: A group may always have two retries, and the first large group stops at 100.
SMALL_TABLE = StateLimits(max_retries=110, max_groups=55)
AN_HOUR = Retry(initial=3_600, maximum=3_600)


def shrink_table(advice):
    broker = advice.test._broker
    broker._limits = SMALL_TABLE
    broker._machine = type(broker._machine)(replace(SMALL_TABLE, max_groups=1_000))
    advice.test.restart_broker()


class Failing:
    """Runs a group whose records fail until it is mended, and publishes them one at a time."""

    def __init__(self, advice, name, error=ConnectionError, **options):
        self.advice, self.name, self.calls, self.is_mended = advice, name, Counter(), False
        self._published = 0
        advice.topics(name, partitions=4)

        @advice.test.subscriber(name, group=name, **{"retry": AN_HOUR, "ordering": "none"} | options)
        def work(value: int) -> None:
            self.calls[value] += 1
            if not self.is_mended:
                raise error()

    def publish(self, records):
        for _ in range(records):
            self.advice.bus.publish(self.name, self._published, str(self._published))
            self._published += 1
            self.advice.wait(0.05)
        return self

    @property
    def stops(self):
        return [it.reason for it in self.advice.bus.diagnose_group(self.name).stops]


@pytest.fixture(autouse=True)
def _small_table(advice):
    shrink_table(advice)


@pytest.mark.parametrize(
    "options",
    [{}, {"ordering": "key"}, {"fair_by": "key"}, {"error": ParkRecord}],
    ids=["none", "key", "tenants", "parked"],
)
def test_a_group_stops_at_its_share_and_goes_on_when_it_has_room(advice, options):
    large = Failing(advice, "g", **options).publish(120)
    assert (len(large.calls), large.stops) == (100, ["cluster_retries"])
    advice.test.restart_broker()
    advice.wait(30)
    assert (len(large.calls), large.stops) == (100, ["cluster_retries"])
    large.is_mended = True
    advice.run("group retry g --all")
    advice.wait(5)
    assert (Counter(large.calls.values()), large.stops) == ({2: 100, 1: 20}, [])


def test_a_failure_far_from_the_share_visits_no_other_partition(advice, monkeypatch):
    failing, counts, count = Failing(advice, "g").publish(1), [], GroupPartitions.count_retries
    monkeypatch.setattr(GroupPartitions, "count_retries", lambda it: counts.append(it) or count(it))
    assert (len(failing.publish(50).calls), counts) == (51, [])


def test_each_further_group_gets_a_share_of_what_is_left_and_a_small_one_never_stops(advice):
    groups = [Failing(advice, name).publish(records) for name, records in [("a", 105), ("b", 20), ("c", 9)]]
    assert [len(it.calls) for it in groups] == [100, 10, 3]
    retry = Retry(attempts=3, initial=30, multiplier=1, jitter=0)
    small = Failing(advice, "small", retry=retry, dead_letter="dead").publish(2)
    advice.wait(45)
    assert small.calls == {0: 2, 1: 2}
    small.is_mended = True
    small.publish(1)
    small.is_mended = False
    advice.wait(30)
    assert (small.calls, len(advice.test.records("dead"))) == ({0: 3, 1: 3, 2: 1}, 2)
    # The room that one group frees lets the others go on.
    groups[0].is_mended = True
    advice.run("group retry a --all")
    advice.wait(5)
    assert [len(it.calls) for it in groups] == [105, 20, 9]


def test_the_failures_of_records_in_flight_are_stored_beyond_the_limit(advice):
    large = Failing(advice, "g", concurrency=150, prefetch=150)
    advice.wait(1)
    advice.bus.publish_many("g", list(range(150)), ["a"] * 150)
    advice.wait(60)
    assert large.calls == dict.fromkeys(range(150), 1)


def test_a_failing_replay_stops_at_its_own_share(advice):
    group = Failing(advice, "g", on_replay="run")
    group.is_mended = True
    group.publish(130)
    group.is_mended = False
    advice.bus.start_replay("again", group="g", start="earliest", rate=10)
    advice.wait(60)
    assert 100 <= sum(calls == 2 for calls in group.calls.values()) < 110
    assert "its share of the cluster's room" in advice.bus.replay_info("again").reason
    group.is_mended = True
    assert group.publish(1).calls[130] == 1


def test_the_reports_name_the_stop_and_their_command_helps(advice):
    large = Failing(advice, "g").publish(120)
    advice.wait(40)
    printed = [advice.run("group describe g").out, advice.run("doctor", status=3).out]
    for text in [" ".join(it.split()) for it in printed] + [words(shown_page(advice, "/groups/g"))]:
        assert "because the group holds its share of the cluster's room for retries" in text
        assert "max_retrying (" not in text
    assert "add workers" not in explain(advice.bus.diagnose_group("g")).advice.lower()
    large.is_mended = True
    advice.follow(printed_commands(advice.run("group describe g"), "group retry "), seconds=1)
    advice.wait(5)
    assert len(large.calls) == 120


@pytest.mark.parametrize("ordering", ["none", "key"])
def test_a_stopped_group_with_tenants_reaches_the_retries_beyond_max_unacked(advice, ordering):
    """Such retries wait for the records before them, so those records must not wait for the retries."""
    advice.topics("g", partitions=1)
    handled, is_mended = [], False

    @advice.test.subscriber(
        "g", group="g", retry=AN_HOUR, ordering=ordering, fair_by="key", tenant_rate="12/m"
    )
    def work(value: int) -> None:
        if value >= 20 and not is_mended:
            raise ConnectionError
        handled.append(value)

    advice.bus.publish_many("g", list(range(120)), ["slow"] * 20 + [str(it) for it in range(100)])
    advice.wait(15)
    assert [it.reason for it in advice.bus.diagnose_group("g").stops] == ["cluster_retries"]
    advice.run("group update g --max-unacked 8")
    advice.test.restart_broker()
    is_mended = True
    advice.run("group retry g --all")
    advice.wait(150)
    assert sorted(handled) == list(range(120))
