"""Sets, shows and deletes the schemas of topics."""

from __future__ import annotations

import hashlib

from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.cluster.state.schedules import read_schedule
from holdfast.cluster.state.schemas import read_schema
from holdfast.cluster.topic_schema import TopicSchema
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.access.audit import AuditEvent
from holdfast.rpc.access.policy import Need
from holdfast.rpc.access.rules import Free, on_topic
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.node.status import invalid
from holdfast.rpc.runtime.service import Service, call
from holdfast.schemas.documents import parse, to_text
from holdfast.storage import delayed, ticks
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2
from holdfast.v1 import schemas_pb2 as pb


def _set_event(request: pb.SetSchemaRequest) -> AuditEvent:
    details = pb.SetSchemaRequest()
    details.CopyFrom(request)
    # Audit only the document's hash, because the document can be larger than an audit record.
    details.document = "sha256:" + hashlib.sha256(request.document.encode()).hexdigest()
    return AuditEvent("set schema", f"topic:{request.topic}", details)


class SchemaService(Service):
    """Serves all calls of ``holdfast.v1.Schemas``."""

    @call("Schemas/SetSchema", Free.SERVICE, audit=_set_event)
    async def set(self, request: pb.SetSchemaRequest, timeout: float, event: AuditEvent) -> pb.SchemaInfo:
        """Add a version of a topic's schema, or change its mode.

        Raises:
            InvalidArgumentError: the document is no valid schema, or is too large, recursive or costly.
            FailedPreconditionError: a schedule violates it, or another caller has changed the schema.
        """
        needs = [Need("manage", "topic", request.topic)]
        if await self._node.may_only_repeat(needs, Need(None, "topic", request.topic)):
            info = self._info(await self._find(request.topic, timeout))
            has_mode = info.revision and info.schema.warn_only == request.warn_only
            if has_mode and info.schema.document == request.document:
                return info
            await self._policy.demand(needs)
        if request.topic == AUDIT_TOPIC:
            raise invalid("topic", f"only the brokers write to {AUDIT_TOPIC}, so it takes no schema")
        topic = await self._find(request.topic, timeout)
        document = to_text(parse(request.document))
        warnings = await self._invalid_schedules(TopicSchema(topic, pb.SchemaVersion(document=document)))
        if warnings and not (request.force or request.warn_only):
            raise FailedPreconditionError(f"{warnings[0]}; change the schedule first, or force the schema")
        op = log_pb2.SetSchemaOp(
            topic_id=topic.id,
            document=document,
            warn_only=request.warn_only,
            breaking=request.breaking,
            expected_revision=request.expected_revision,
            defined_by=CALLER.get().identity,
        )
        await self._node.submit(log_pb2.Op(set_schema=op), timeout, event)
        with self._store.read() as reader:
            waiting = delayed.totals(reader, topic.id).records
        if waiting and (request.breaking or not topic.schema_revision):
            warnings.append(f"the delayed records that already wait ({waiting}) will arrive unchecked")
        info = self._info(topic)
        info.warnings.extend(warnings)
        return info

    @call("Schemas/GetSchema", on_topic(None))
    async def get(self, request: pb.GetSchemaRequest, timeout: float) -> pb.SchemaInfo:
        """Describe a version of a topic's schema."""
        return self._info(await self._find(request.topic, timeout), request.version)

    @call(
        "Schemas/DeleteSchema",
        on_topic("manage"),
        audit=lambda request: AuditEvent("delete schema", f"topic:{request.topic}"),
    )
    async def delete(
        self, request: pb.DeleteSchemaRequest, timeout: float, event: AuditEvent
    ) -> pb.DeleteSchemaResponse:
        """Delete all versions of a topic's schema."""
        op = log_pb2.DeleteSchemaOp(topic_id=(await self._find(request.topic, timeout)).id)
        await self._node.submit(log_pb2.Op(delete_schema=op), timeout, event)
        return pb.DeleteSchemaResponse()

    async def _find(self, name: str, timeout: float) -> TopicRow:
        await self._node.catch_up(timeout)
        return await self._topics.find(name, timeout)

    async def _invalid_schedules(self, schema: TopicSchema) -> list[str]:
        """Return a sentence for each schedule that would go on publishing an invalid record."""
        pacer, found = self._node.schemas.pacer, []
        with self._store.read() as reader:
            names = [name for _, name in ticks.scan(reader, schema.topic.id)]
        for name in names:
            await pacer.wait()
            with self._store.read() as reader:
                row = read_schedule(reader, name)
            if row is None:
                continue
            if violation := schema.violation(row.schedule.record.key, row.schedule.record.value, pacer.spend):
                found.append(f"schedule {name!r} publishes a record that violates the schema: {violation}")
        return found

    def _info(self, topic: TopicRow, version: int = 0) -> pb.SchemaInfo:
        with self._store.read() as reader:
            info = pb.SchemaInfo(schema=read_schema(reader, topic, version))
            present = self._node.schemas.get(reader, topic)
        if present is not None:
            info.revision = present.topic.schema_revision
            if present.violations and present.version == info.schema.version:
                info.violations = present.violations
                if self._policy.shows(Need("consume", "topic", topic.name)):
                    info.last_violation = present.last_violation
        return info
