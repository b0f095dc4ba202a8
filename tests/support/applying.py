"""A replica that tells what each log entry changes.

Also a program: run with the source of a release, it applies histories from its input by that release's
rules, and writes to its output what changed. So it uses only what the first release has, too.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from importlib import import_module

import msgspec

from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.machine import StateMachine
from holdfast.storage import identity, journal, snapshot
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table, Writer
from holdfast.v1 import log_pb2

#: Log entries behind the applied one that a replica keeps though no partition refers to them.
KEPT = 20
#: Releases up to 0.8 have other names for these limits.
_FORMER_NAMES = {
    "max_idempotency_keys": "max_marks",
    "max_idempotency_keys_per_topic": "max_marks_per_topic",
}


class History(msgspec.Struct):
    """Entries from the first on, and the limits under which they are applied; none: the release's own.

    ``configuration`` is applied before them; empty at the first feature level.
    """

    limits: dict[str, int]
    entries: list[bytes]
    configuration: bytes = b""


class Change(msgspec.Struct):
    """What one entry gave."""

    results: list[bytes]
    touched: list[tuple[int, int]]
    topics_changed: bool
    groups_changed: list[str]
    #: Table, key and value of each row that is another one since; without a value it is gone.
    rows: list[tuple[str, bytes, bytes | None]]


class Outcome(msgspec.Struct):
    """What a history gave: after each entry, and as a snapshot at its end."""

    changes: list[Change]
    snapshot: bytes


class Report(msgspec.Struct):
    """What a release says of its own limits, and of some histories."""

    limits: dict[str, int]
    outcomes: list[Outcome]


class Follower:
    """One replica of a history."""

    def __init__(self, limits: Mapping[str, int], content: bytes = b"") -> None:
        self.store = MemoryStore()
        self.machine = StateMachine(
            StateLimits(**{_name_in_release(name): n for name, n in limits.items()}) if limits else None
        )
        self._rows: dict[tuple[str, bytes], bytes] = {}
        identity.write_identity(self.w, "c", "n1")
        if content:
            from holdfast.storage import configuration  # which the first release lacks

            configuration.write_applied(self.w, configuration.StoredConfiguration(1, content))

    @property
    def w(self) -> Writer:
        return self.store.writer()

    def apply(self, entry: bytes) -> Change:
        w = self.w
        index = journal.read_meta(w).last_index + 1
        journal.append(w, index, 1, journal.EntryKind.COMMAND, entry)
        applied = self.machine.apply(w, index, entry)
        journal.set_commit(w, index)
        journal.set_applied(w, index)
        if index % KEPT == 0:
            journal.trim_to(w, index - KEPT // 2, 1, 1000)
        rows = {(table.value, key): value for table in Table for key, value in w.scan(table)}
        before, self._rows = self._rows, rows
        changed = sorted({place for place, _ in before.items() ^ rows.items()})
        return Change(
            [_without_text(result) for result in applied.results],
            sorted(applied.touched),
            applied.topics_changed,
            # Releases differ in how exactly they tell their own leader what has changed in a group.
            sorted({each if isinstance(each, str) else each.group for each in applied.groups_changed}),
            [(*place, rows.get(place)) for place in changed],
        )

    def stream(self) -> bytes:
        """The snapshot of the state."""
        self.store.commit()
        with self.store.read() as reader:
            return b"".join(snapshot.export(reader))


def _name_in_release(limit: str) -> str:
    """Return the name that a limit has in the release that this runs with."""
    return limit if hasattr(StateLimits(), limit) else _FORMER_NAMES[limit]


def _without_text(result: log_pb2.OpResult) -> bytes:
    """A result but for the wording of its error, which is for people and no part of the state."""
    told = log_pb2.OpResult()
    told.CopyFrom(result)
    if told.HasField("error"):
        told.error.ClearField("message")
    return told.SerializeToString(deterministic=True)


def report(histories: Iterable[History]) -> Report:
    """Apply histories by the rules of the release that this runs with."""
    outcomes = []
    for history in histories:
        follower = Follower(history.limits, history.configuration)
        outcomes.append(Outcome([follower.apply(entry) for entry in history.entries], follower.stream()))
    # From release 0.6 on, the limits depend on the feature level.
    limits_of = getattr(import_module("holdfast.cluster.state.limits"), "limits_of", None)
    own = limits_of(import_module("holdfast.cluster.levels").LATEST) if limits_of else StateLimits()
    present_names = {former: name for name, former in _FORMER_NAMES.items()}
    return Report({present_names.get(name, name): n for name, n in asdict(own).items()}, outcomes)


if __name__ == "__main__":
    asked = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=list[History])
    sys.stdout.buffer.write(msgspec.msgpack.encode(report(asked)))
