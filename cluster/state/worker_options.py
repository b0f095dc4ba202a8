"""Remembers which options for failures a worker has set in a group, and what the group had before.

A release that is rolled back leaves these options behind. A starting worker reads this record to warn of it.
"""

from __future__ import annotations

from holdfast.settings.groups import FAILURE_SETTINGS
from holdfast.settings.wire import read_field, write_field
from holdfast.v1 import bus_pb2, log_pb2


def note_origins(
    about: log_pb2.GroupRow, old: bus_pb2.GroupDefinition, new: bus_pb2.GroupDefinition, *, by_worker: bool
) -> None:
    """Update ``before_workers`` for a change of the definition. Each option belongs to its last changer."""
    before = bus_pb2.GroupDefinition()
    for field in (each.field for each in FAILURE_SETTINGS):
        former, had, has = (read_field(each, field) for each in (about.before_workers, old, new))
        if has != had:
            former = None if not by_worker else had if former is None else former
        if former not in (None, has):
            write_field(before, field, former)
    about.ClearField("before_workers")
    if before.ByteSize():
        about.before_workers.CopyFrom(before)
