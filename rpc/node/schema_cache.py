"""Keeps the compiled schemas of a broker's topics, and reports their violations."""

from __future__ import annotations

import logging
from functools import partial

from holdfast.cluster.ports import Clock, EventSink
from holdfast.cluster.topic_schema import TopicSchema, load_schema
from holdfast.common.log_limit import LogLimit
from holdfast.conditions.pacer import Pacer
from holdfast.rpc.node.events import SchemaViolated
from holdfast.schemas.validator import Violation
from holdfast.storage import topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow

logger = logging.getLogger(__name__)


class SchemaCache:
    """Holds one schema for each topic that has one. Use it only on the event loop.

    Attributes:
        pacer: the budget for checking requests. It is separate, so that no costly filter delays publishing.
    """

    def __init__(self, clock: Clock, emit: EventSink | None) -> None:
        self.pacer = Pacer()
        self._clock = clock
        self._emit = emit
        self._schemas: dict[int, TopicSchema] = {}

    def get(self, reader: Reader, topic: TopicRow) -> TopicSchema | None:
        """Return the schema that a topic has in the reader's snapshot, or None."""
        present = topics.read(reader, topic.id)
        if present is None or not present.schema_revision:
            return None
        schema = self._schemas.get(topic.id)
        if schema is not None and schema.topic.schema_revision == present.schema_revision:
            schema.topic = present
        elif (schema := load_schema(reader, present)) is not None:
            schema.on_violation = partial(self._report, LogLimit(1))
            self._schemas = {key: kept for key, kept in self._schemas.items() if topics.read(reader, key)}
            self._schemas[topic.id] = schema
        return schema

    def _report(self, lines: LogLimit, schema: TopicSchema, violation: Violation) -> None:
        topic, outcome = schema.topic.name, "refused" if schema.is_enforced else "accepted"
        if self._emit is not None:
            self._emit(SchemaViolated(topic, outcome))
        if lines.allows(self._clock.monotonic()):
            # The path stays out of the log, because the keys of a mapping may be personal data.
            text = "topic %s %s a record that violates the rule %r of its schema (%d so far)"
            logger.warning(text, topic, outcome, violation.rule, schema.violations, extra={"topic": topic})
