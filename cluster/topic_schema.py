"""Decides whether a topic's schema lets a record in. Publishes, timers, routes and redrives share this."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.cluster.state.schemas import read_schema
from holdfast.conditions.deletions import is_deletion
from holdfast.errors import SchemaError
from holdfast.schemas.cost import MAX_STEPS
from holdfast.schemas.validator import Violation, validator_of
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import schemas_pb2

#: One unit of a budget (``conditions.budget``) pays for this many steps of a validator.
STEPS_PER_WORK = 10
#: Explaining a violation takes about this many times the work of finding it.
_EXPLAINING = 20

#: Returns the schema of a topic, or None if the topic has none.
SchemaSource = Callable[[Reader, TopicRow], "TopicSchema | None"]


class TopicSchema:
    """Applies one version of a schema to the records for one topic.

    Attributes:
        on_violation: is called for each violation, in both modes.
        violations, last_violation: the number of violations that this object has found, and the last one.
    """

    def __init__(self, topic: TopicRow, stored: schemas_pb2.SchemaVersion) -> None:
        self.topic = topic
        self.version = stored.version
        self.is_enforced = not stored.warn_only
        self.validator = validator_of(stored.document)
        self.on_violation: Callable[[TopicSchema, Violation], None] | None = None
        self.violations = 0
        self.last_violation = ""

    def violation(self, key: bytes, value: bytes, spend: Callable[[int], None]) -> Violation | None:
        """Return why a record is invalid, or None, and pass the work to ``spend``. A deletion is valid."""
        if is_deletion(key, value, compacted=bool(self.topic.compact_after_ms)):
            spend(1)
            return None
        found = self.validator.check(value)
        steps = self.validator.cost.steps(value)
        if found is not None:
            steps = steps * _EXPLAINING + self.validator.cost.union_steps(value)
        spend(min(steps, MAX_STEPS) // STEPS_PER_WORK)
        return found

    def report(self, violation: Violation) -> SchemaError | None:
        """Count a violation, and return its error if the schema is enforced."""
        self.violations += 1
        self.last_violation = str(violation)
        if self.on_violation is not None:
            self.on_violation(self, violation)
        if not self.is_enforced:
            return None
        return SchemaError(
            f"the record violates the schema of topic {self.topic.name!r}: {violation}",
            metadata={
                "field": "value",
                "topic": self.topic.name,
                "schema_version": str(self.version),
                "schema_revision": str(self.topic.schema_revision),
                "path": violation.path,
                "rule": violation.rule,
            },
        )

    def refusal(self, key: bytes, value: bytes, spend: Callable[[int], None]) -> SchemaError | None:
        """Check a record, and return an error if it must not be stored."""
        found = self.violation(key, value, spend)
        return None if found is None else self.report(found)


def load_schema(reader: Reader, topic: TopicRow) -> TopicSchema | None:
    """Return a topic's schema, whose violations reach no metric or log, or None if the topic has none."""
    stored = read_schema(reader, topic) if topic.schema_revision else None
    return None if stored is None else TopicSchema(topic, stored)
