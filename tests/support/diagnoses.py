"""Diagnoses a group of a `World`, as the broker's service does."""

from holdfast.cluster.delivery.group.reports.diagnosis import diagnose
from holdfast.cluster.delivery.group.reports.survey import Survey
from tests.support.live_kit import GROUP


def diagnosis_of(world, name=GROUP, *, now_us=0):
    """Survey one partition in each step, and return the diagnosis."""
    group = world.leader.groups.get(name)
    survey = Survey(name, group, world.now, now_us)
    while not survey.is_done:
        world.read(lambda reader: survey.step(reader, 1))
    return world.read(lambda reader: diagnose(reader, survey, group, world.now))
