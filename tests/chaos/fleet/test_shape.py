"""The layout of a fleet."""

from collections import Counter

import pytest

from holdfast.chaos.fleet.shape import Shape, has_outbox
from holdfast.errors import InvalidArgumentError


@pytest.mark.parametrize("shape", [Shape(), Shape(2, 2, 800, 50), Shape(25, 75, 150, 3)], ids=str)
def test_a_fleet_has_the_numbers_of_its_shape(shape):
    members = Counter(group for worker in shape.workers for group in worker)
    assert (len(shape.readers), len(members), members.total()) == (shape.topics, shape.groups, shape.members)
    assert set(members.values()) == {shape.members // shape.groups}
    assert {feed.publisher for feed in shape.feeds("events")} == set(range(shape.publishers))
    assert {feed.topic for feed in shape.feeds("events") + shape.feeds("jobs")} == set(shape.readers)


def test_the_default_fleet_has_jobs_and_events_in_every_ordering_and_some_outboxes():
    shape = Shape()
    for kind in ("events", "jobs"):
        groups = [group for feed in shape.feeds(kind) for group in shape.readers[feed.topic]]
        assert {group.ordering for group in groups} == {"key", "partition", "none"}
    assert 0 < sum(map(has_outbox, range(shape.publishers))) < shape.publishers / 2


@pytest.mark.parametrize("wrong", [{"topics": 1}, {"groups": 150}, {"members": 500}, {"publishers": 0}])
def test_numbers_that_do_not_fit_are_refused(wrong):
    with pytest.raises(InvalidArgumentError):
        Shape(**wrong)
