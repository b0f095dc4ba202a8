"""A header names an original only where brokers make that kind of copy."""

from types import SimpleNamespace

import pytest

from holdfast.cluster.delivery.dead_letters.record_format import Death, Plain, make, read, redriven
from holdfast.common.copies import CopyRule
from holdfast.common.redrives import imported_into
from holdfast.common.withdrawals import Selection
from holdfast.v1.erasures_pb2 import CoveredTopic, WithdrawalScope

TOPICS = [
    CoveredTopic(name="a", id=1, created_at_us=100),
    CoveredTopic(name="b", id=2, sources=["a"]),
    CoveredTopic(name="c", id=3, sources=["a"], foreign_routes={"ab": 200}),
    CoveredTopic(name="dead", id=4, sources=["a", "b"], has_dead_letters=True, foreign_routes={"ab": 0}),
    CoveredTopic(name="other", id=5),
]
ROUTED = (("holdfast-route", b"ab/a/0/5"),)


def letter(topic="a", offset=5, headers=(), time_us=100):
    facts = {"group": "g", "partition": 0, "attempts": 1, "first_failed_us": 0}
    death = Death(topic=topic, offset=offset, append_time_us=time_us, **facts)
    return make(Plain(b"", b"", 0, headers), death).headers


def again(headers):
    return redriven(read(Plain(b"", b"", 0, headers)), for_group=True).headers


@pytest.mark.parametrize(
    ("topic", "headers", "time_us", "originals"),
    [
        ("b", ROUTED, 300, [(1, 0, 5)]),
        ("other", ROUTED, 300, []),
        ("a", ROUTED, 300, []),
        ("c", ROUTED, 300, []),
        ("c", ROUTED, 150, [(1, 0, 5)]),  # The route may have had this target before its last change.
        ("dead", letter(), 300, [(1, 0, 5)]),
        ("dead", letter("b", 7, ROUTED), 300, [(2, 0, 7)]),
        ("dead", letter(time_us=99), 300, []),
        ("dead", letter(offset=-1), 300, []),
        ("a", letter(), 300, []),
        ("b", letter(), 300, []),
        ("a", again(letter()), 300, [(1, 0, 5)]),
        ("a", again(letter("a", 9, again(letter()))), 300, [(1, 0, 5), (1, 0, 9)]),
        ("a", again(letter(time_us=99)), 300, []),
        ("b", again(letter("b", 7, ROUTED)), 300, [(2, 0, 7)]),
        ("b", again(letter()), 300, []),
        ("other", imported_into("other", "a", again(letter())), 300, []),
    ],
)
def test_the_originals_of_a_record(topic, headers, time_us, originals):
    assert list(CopyRule(TOPICS).originals(topic, headers, time_us)) == originals


@pytest.mark.parametrize(
    ("differs", "is_copy"), [({}, True), ({"value": b"w"}, False), ({"timestamp_us": 8}, False)]
)
def test_a_record_from_another_cluster_is_no_copy_of_the_record_at_the_offset_that_it_names(differs, is_copy):
    facts = {"partition": 0, "offset": 5, "timestamp_us": 7, "append_time_us": 300, "value": b"v"}
    selection = Selection(WithdrawalScope(topics=TOPICS))
    selection.add(SimpleNamespace(topic="a", headers=(), **facts))
    assert selection.is_copy(SimpleNamespace(topic="b", headers=ROUTED, **facts | differs)) == is_copy
