"""The Groups service's DiagnoseGroup: what holds a group up."""

from __future__ import annotations

from collections.abc import Callable

import grpc

from holdfast.cluster.delivery.group.diagnosis import diagnose
from holdfast.cluster.state.names import check_name
from holdfast.rpc.forwarding.leader_call import LeaderCall
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.services.consume.group_host import GroupHost
from holdfast.rpc.services.groups.service import SERVICE
from holdfast.storage.port import Store
from holdfast.v1 import groups_pb2


class GroupDiagnosisService:
    """``DiagnoseGroup`` of ``holdfast.v1.Groups``: the leader answers, for it knows who works on what.

    Args:
        host: gives the groups of this node, which leads.
    """

    def __init__(
        self, store: Store, bridge: EngineBridge, leader: LeaderCall, host: Callable[[], GroupHost]
    ) -> None:
        self._store = store
        self._bridge = bridge
        self._leader = leader
        self._host = host

    def handlers(self, default_timeout: float) -> grpc.GenericRpcHandler[bytes, bytes]:
        """What a server registers."""
        method = self._leader.handler(
            f"/{SERVICE}/DiagnoseGroup",
            groups_pb2.DiagnoseGroupRequest,
            self.diagnose,
            default_timeout,
            changes=False,
        )
        return grpc.method_handlers_generic_handler(SERVICE, {"DiagnoseGroup": method})

    async def diagnose(
        self, request: groups_pb2.DiagnoseGroupRequest, timeout: float
    ) -> groups_pb2.Diagnosis:
        """Say what holds a group up.

        Raises:
            UnknownGroupError: there is none of this name.
        """
        check_name(request.name, what="group", field="name")
        await self._bridge.barrier(timeout)
        return await self._bridge.read_repaired(lambda: self._look(request.name), timeout)

    def _look(self, name: str) -> groups_pb2.Diagnosis:
        live = self._host().live
        with self._store.read() as reader:
            return diagnose(reader, name, live.groups.get(name), live.now)
