"""Serves the list of records that hold a group up."""

from __future__ import annotations

from functools import partial

from holdfast.cluster.delivery.dead_letters.whereabouts import RecordLocation, read_record
from holdfast.cluster.delivery.group.reports.stuck import Stuck, find_stuck
from holdfast.cluster.delivery.group.reports.survey import Survey
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.names import check_name
from holdfast.cluster.state.group_view import effective_definition
from holdfast.rpc.access.policy import Need
from holdfast.rpc.access.rules import on_group
from holdfast.rpc.node.status import invalid
from holdfast.rpc.runtime.service import Service, call
from holdfast.rpc.services.groups.retries import fill_retry, hide_errors
from holdfast.rpc.services.groups.surveys import report_on
from holdfast.storage import topics, views
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.port import Reader
from holdfast.v1 import monitoring_pb2 as pb

MAX_RECORDS = 100
_KEY_BYTES = 256


class StuckRecordService(Service):
    """Serves ``ListStuckRecords``. The leader answers, because it knows which member works on what."""

    @call("Monitoring/ListStuckRecords", on_group("view"), leader=True)
    async def list_stuck(
        self, request: pb.ListStuckRecordsRequest, timeout: float
    ) -> pb.ListStuckRecordsResponse:
        """Return the records that have failed or are held for long, the stuck ones first.

        Raises:
            UnknownGroupError: there is none of this name.
            InvalidArgumentError: the limit is too large.
        """
        check_name(request.group, what="group", field="group")
        if request.limit > MAX_RECORDS:
            raise invalid("limit", f"limit is {request.limit}; the maximum is {MAX_RECORDS}")
        await self._bridge.barrier(timeout)
        await self._policy.catch_up()
        find, limit = partial(self._find, request.held_ms / 1000), request.limit or MAX_RECORDS
        return await report_on(self._node, request.group, find, timeout, limit=limit)

    def _find(self, held: float, reader: Reader, survey: Survey) -> pb.ListStuckRecordsResponse:
        group = self._node.groups.host().live.groups.get(survey.name)
        found = find_stuck(reader, survey, group, held=held)
        definition = effective_definition(reader, survey.name)
        return pb.ListStuckRecordsResponse(records=[self._describe(reader, it, definition) for it in found])

    def _describe(self, reader: Reader, stuck: Stuck, definition: Definition) -> pb.StuckRecord:
        name, (topic_id, partition, offset) = stuck.lag.topic, stuck.place
        message = pb.StuckRecord(
            since_us=stuck.since_us, member=stuck.member, held_up=stuck.held_up, status=stuck.status
        )
        message.place.topic, message.place.partition, message.place.offset = name, partition, offset
        if stuck.retry is not None:
            fill_retry(message.retry, name, stuck.place, stuck.retry, definition)
        if not self._policy.shows(Need("consume", "topic", name)):
            hide_errors(message.retry)
            return message
        topic = topics.read(reader, topic_id)
        # Monitoring downloads nothing, so an archived record's key is shown only while its chunk is cached.
        cached = views.with_chunks(reader, self._node.chunks.peek)
        try:
            stored = None if topic is None else read_record(cached, RecordLocation(topic, partition, offset))
        except NotLoadedError as miss:
            if miss.is_local:
                raise
        else:
            if stored is not None and stored.record.key:
                message.key = stored.record.key[:_KEY_BYTES]
        return message
