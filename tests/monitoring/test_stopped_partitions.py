"""`group describe`, `doctor` and the console say why a partition has stopped, and their command helps."""

import pytest

from holdfast import ParkRecord, Retry
from holdfast.text.diagnoses import explain
from tests.support.advice import printed_commands
from tests.support.console import shown_page, words

HOURS = 8 * 3_600


def stop(advice, error, failing, options="", topics=("t",), **handler):
    """Publish records that raise an error and a ready one behind them. Return the handled values."""
    advice.topics(*topics, partitions=1)
    advice.run(f"group create g -t {' -t '.join(topics)} {options}")
    handled = []

    @advice.test.subscriber(list(topics), group="g", retry=Retry(initial=600, maximum=600), **handler)
    def work(value: str) -> None:
        if value != "ready" and not handled:
            raise error
        handled.append(value)

    for topic in topics:
        advice.bus.publish_many(topic, ["waits"] * failing, ["a"] * failing)
    advice.wait(1)
    for topic in topics:
        advice.bus.publish(topic, "ready", "b")
    advice.wait(40)
    assert not handled
    return handled


def told(advice):
    """Return the words of the two commands and the two pages."""
    printed = [advice.run("group describe g").out, advice.run("doctor", status=3).out]
    return [" ".join(it.split()) for it in printed] + [
        words(shown_page(advice, it)) for it in ("/groups/g", "/")
    ]


def test_postponed_records_that_fill_a_partition(advice):
    options = "--ordering none --max-retrying 4"
    handled = stop(advice, ParkRecord(HOURS), 4, options, topics=("t", "u"), ordering="none")
    for text in told(advice):
        assert "2 partitions have stopped, such as t[0], because its retries and parked records" in text
        assert "holdfast group update g --max-retrying 16384" in text
        assert "publish_later" in text
        assert not any(wrong in text for wrong in ("dead letters.", "is filling", "`rate_limit`"))
    advice.follow(printed_commands(advice.run("group describe g"), "group update"), seconds=1)
    assert handled == ["ready", "ready"]
    advice.run("doctor")


@pytest.mark.parametrize("error", [ConnectionError(), ParkRecord()], ids=repr)
def test_failed_records_that_fill_a_partition_get_no_higher_limit(advice, error):
    handled = stop(advice, error, 4, "--ordering none --max-retrying 4", ordering="none")
    for text in told(advice):
        assert "have reached max_retrying (4)" in text
        assert "--max-retrying" not in text
    handled.append("fixed")
    advice.follow(printed_commands(advice.run("group describe g"), "group retry "), seconds=1)
    advice.wait(5)
    assert sorted(handled) == ["fixed", "ready", *["waits"] * 4]


def test_a_window_that_is_full_behind_a_failed_record(advice):
    handled = stop(advice, ConnectionError(), 3, "--ordering key --max-unacked 3", ordering="key")
    for text in told(advice):
        assert "max_unacked allows only 3 records from the unsettled record t[0]@0 on" in text
    advice.follow(printed_commands(advice.run("group describe g"), "group update"), seconds=1)
    assert handled == ["ready"]


def test_a_parked_record_of_an_ordered_partition(advice):
    handled = stop(advice, ParkRecord(), 1)
    for text in told(advice):
        assert "The partition t[0] has stopped, because t[0]@0 is parked" in text
        assert "holdfast group restore g 't[0]@0'" in text
    handled.append("fixed")
    advice.follow(printed_commands(advice.run("group describe g"), "group restore"), seconds=1)
    assert handled == ["fixed", "waits", "ready"]


def test_a_chosen_wait_of_an_ordered_partition_needs_nobody(advice):
    stop(advice, ParkRecord(HOURS), 1)
    severity, facts, _ = explain(advice.bus.diagnose_group("g"))
    assert (severity, "t[0]@0 is parked" in facts) == ("wait", True)
    advice.run("doctor")


def test_only_the_failing_tenants_are_said_to_have_stopped(advice):
    advice.topics("t", partitions=1)
    advice.run("group create g -t t --ordering none --fair-by key --max-retrying 4")

    @advice.test.subscriber("t", group="g", ordering="none", fair_by="key")
    def work(value: str) -> None:
        raise ParkRecord(HOURS)

    for _ in range(9):
        advice.bus.publish("t", "waits", "a")
    advice.wait(5)
    for text in told(advice):
        assert "t[0] has stopped for some tenants, because those tenants have used their share" in text
