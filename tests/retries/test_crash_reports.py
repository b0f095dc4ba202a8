"""The reports say that records wait for their backoff after crashes, and their advice ends the wait."""

import re

import pytest

from holdfast import GroupDefinition, Record, Retry, subscriber
from holdfast.text.diagnoses import explain

SLOWLY = Retry(attempts=3, initial=600, maximum=600)
WAITING = "worker crashed or fell silent, so records wait for the retry policy's backoff"


def reports(advice):
    """Return what `group describe` and `doctor` say."""
    said = advice.run("group describe g").out, advice.run("doctor", status=3).out
    return [" ".join(each.split()) for each in said]


def follow_the_advice(advice, *texts):
    (line,) = {re.search(r"end the wait with `holdfast (.+?)`", each)[1] for each in texts}
    advice.follow(line, seconds=0)
    advice.wait(2)


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
@pytest.mark.parametrize("seconds", [2, 120], ids=["retrying", "stuck"])
def test_after_a_fixed_deploy_the_reports_name_the_wait_and_the_command_that_ends_it(
    advice, ordering, seconds
):
    test, clock, began, handled = advice.test, advice.test.clock, [], []

    async def crash(record: Record):
        began.append(record.offset)
        await clock.sleep(9)

    async def fixed(record: Record):
        handled.append(record.offset)

    def deploy(handler):
        declare = subscriber("t", group="g", ordering=ordering, retry=SLOWLY, dead_letter="dead")
        return test.include(declare(handler))

    advice.topics("t", "dead", partitions=1)
    advice.publish("t", 3)
    while True:
        began.clear()
        member = deploy(crash)
        advice.wait(2)
        test.kill(member)
        advice.wait(2)
        if not began:
            break
    assert explain(advice.bus.diagnose_group("g")).facts.startswith("Workers keep crashing. A worker died")
    assert WAITING in reports(advice)[0]
    deploy(fixed)
    advice.wait(seconds)
    assert not handled
    for said in reports(advice):
        assert WAITING in said
        assert not re.search("keep crashing|checking|being checked", said)
    found = advice.bus.diagnose_group("g")
    assert (found.bottleneck, "A worker died" in found.in_words()) == ("record", True)
    follow_the_advice(advice, *reports(advice))
    assert sorted(handled) == [0, 1, 2]
    assert explain(advice.bus.diagnose_group("g")).severity == "good"


@pytest.fixture
def lapse(advice):
    """Create a group with one record, and return a function that lets that record's lease lapse."""
    advice.topics("t", "dead", partitions=1)
    definition = GroupDefinition(topics="t", ordering="key", retry=SLOWLY, dead_letter="dead", ack_timeout=5)
    advice.bus.create_group("g", definition)
    advice.publish("t", 1)

    def lapse():
        assert advice.bus.receive("g", 1, wait=0)
        advice.wait(7)

    return lapse


@pytest.mark.parametrize("is_suspect", [False, True])
def test_a_lapsed_lease_of_receive_is_reported_as_a_wait(advice, lapse, is_suspect):
    lapse()
    if is_suspect:
        advice.wait(600)
        lapse()
    advice.wait(60)
    assert not advice.bus.receive("g", 1, wait=0)
    for said in reports(advice):
        assert WAITING in said
        assert "check" not in said
    follow_the_advice(advice, *reports(advice))
    assert advice.bus.receive("g", 1, wait=0)


def test_a_record_whose_backoff_is_over_is_not_reported_as_waiting(advice, lapse):
    lapse()
    assert WAITING in advice.bus.diagnose_group("g").in_words()
    advice.wait(600)
    assert WAITING not in advice.bus.diagnose_group("g").in_words()
