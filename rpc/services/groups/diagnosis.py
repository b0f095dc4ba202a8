"""Serves the calls that say what holds a group up, and what its workers hold."""

from __future__ import annotations

from holdfast.cluster.delivery.group.reports.diagnosis import MAX_NAMED, diagnose
from holdfast.cluster.delivery.group.reports.in_flight import count_in_flight, holding_members
from holdfast.cluster.delivery.group.reports.survey import Survey
from holdfast.cluster.names import check_name
from holdfast.rpc.access.policy import Need
from holdfast.rpc.access.rules import on_group
from holdfast.rpc.runtime.service import Service, call
from holdfast.rpc.services.groups.surveys import report_on
from holdfast.storage.port import Reader
from holdfast.text.diagnoses import CRASH_ERROR
from holdfast.v1 import groups_pb2


class GroupDiagnosisService(Service):
    """Serves ``DiagnoseGroup`` and ``GetInFlight``. Only the leader knows which member works on what."""

    @call("Groups/DiagnoseGroup", on_group("view", "name"), leader=True)
    async def diagnose(
        self, request: groups_pb2.DiagnoseGroupRequest, timeout: float
    ) -> groups_pb2.Diagnosis:
        """Say what holds a group up.

        Raises:
            UnknownGroupError: there is none of this name.
        """
        check_name(request.name, what="group", field="name")
        await self._bridge.barrier(timeout)
        await self._policy.catch_up()
        return await report_on(self._node, request.name, self._look, timeout)

    @call("Groups/GetInFlight", on_group(None), leader=True)
    async def get_in_flight(
        self, request: groups_pb2.GetInFlightRequest, timeout: float
    ) -> groups_pb2.InFlight:
        """Count the records that a group's workers hold.

        Raises:
            UnknownGroupError: there is none of this name.
        """
        check_name(request.group, what="group", field="group")
        await self._bridge.barrier(timeout)
        live = self._node.groups.host().live
        live.flush_acks(request.group)  # The count cannot be 0 before the acks are stored.
        with self._store.read() as reader:
            return count_in_flight(reader, request.group, live)

    def _look(self, reader: Reader, survey: Survey) -> groups_pb2.Diagnosis:
        name, live = survey.name, self._node.groups.host().live
        group = live.groups.get(name)
        found = diagnose(reader, survey, group, live.now, is_saturated=self._node.loop_lag.is_saturated)
        if found.paused_at_us:
            found.holding_members.extend(holding_members(reader, name, live, MAX_NAMED))
        found.retention_used.update(
            {it.topic: it.share for it in self._node.retention_risks if (it.kind, it.name) == ("group", name)}
        )
        may_quote = found.error not in ("", CRASH_ERROR)
        if group is not None and (found.HasField("name") or may_quote):
            # Hide the name and the error from a caller that may not read these topics. The name is a record's
            # key or header, and the error may quote a record.
            topics = {partition.flow.topic for partition in group.state.partitions}
            if not all(self._policy.shows(Need("consume", "topic", topic)) for topic in topics):
                found.ClearField("name")
                found.error = "" if may_quote else found.error
        return found
