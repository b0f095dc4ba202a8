"""Stores the versions of topics' schemas. No rule parses a schema or checks a value against one."""

from __future__ import annotations

from msgspec.structs import replace

from holdfast.cluster.state.context import EntryContext
from holdfast.errors import FailedPreconditionError, HoldfastError, LimitExceededError, UnavailableError
from holdfast.storage import schemas, topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2, schemas_pb2

#: This limit is a rule of feature level 5.
MAX_VERSIONS = 256


def set_schema(context: EntryContext, op: log_pb2.SetSchemaOp) -> log_pb2.OpResult:
    """Add a version, or change the mode of the latest one. A repeated operation changes nothing.

    Raises:
        HoldfastError: the operation was refused, and nothing was written.
    """
    topic = context.catalog.topic(context.w, op.topic_id)
    row = read_schema(context.w, topic) or schemas_pb2.SchemaVersion()
    if (row.document, row.warn_only) == (op.document, op.warn_only):
        return log_pb2.OpResult()
    if op.expected_revision != topic.schema_revision:
        raise FailedPreconditionError(
            f"the schema of topic {topic.name!r} was changed at the same time; look at it, and set it again",
            metadata={"topic": topic.name},
        )
    if row.document != op.document:
        if row.version >= MAX_VERSIONS:
            raise LimitExceededError(
                f"the schema of topic {topic.name!r} has {MAX_VERSIONS} versions, which is the limit; "
                "delete the schema, and set it again",
                metadata={"limit": str(MAX_VERSIONS)},
            )
        row = schemas_pb2.SchemaVersion(
            version=row.version + 1,
            document=op.document,
            breaking=op.breaking,
            defined_at_us=context.time_us,
            defined_by=op.defined_by,
        )
    row.warn_only = op.warn_only
    schemas.write(context.w, topic.id, row.version, row.SerializeToString(deterministic=True))
    _set_revision(context, topic, context.index)
    return log_pb2.OpResult()


def delete_schema(context: EntryContext, op: log_pb2.DeleteSchemaOp) -> log_pb2.OpResult:
    """Delete all versions of a topic's schema, or raise ``UnknownTopicError``."""
    topic = context.catalog.topic(context.w, op.topic_id)
    if topic.schema_revision:
        schemas.remove(context.w, topic.id)
        _set_revision(context, topic, 0)
    return log_pb2.OpResult()


def check_revision(topic: TopicRow, revision: int) -> None:
    """Refuse records that were not checked against the topic's present schema."""
    if topic.schema_revision != revision:
        raise schema_changed(topic)


def schema_changed(topic: TopicRow) -> UnavailableError:
    """Return the error that makes a client send its records again, so that they are checked again."""
    return UnavailableError(
        f"the schema of topic {topic.name!r} has just changed; retry", metadata={"changed": "schema"}
    )


def is_schema_change(error: HoldfastError) -> bool:
    """Tell whether an error is from ``schema_changed``. The same operation can then never succeed."""
    return error.metadata.get("changed") == "schema"


def read_schema(r: Reader, topic: TopicRow, version: int = 0) -> schemas_pb2.SchemaVersion | None:
    """Return a version of a topic's schema, by default the latest, or None if there is none."""
    row = schemas.read(r, topic.id, version) if version else schemas.latest(r, topic.id)
    return None if row is None else schemas_pb2.SchemaVersion.FromString(row)


def _set_revision(context: EntryContext, topic: TopicRow, revision: int) -> None:
    topics.write(context.w, replace(topic, schema_revision=revision))
    context.catalog.forget(topic.id)
