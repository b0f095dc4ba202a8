"""The Quotas service. Any node takes any call; changes go through the log."""

from __future__ import annotations

import grpc

from holdfast.cluster.state.quotas import read_quotas
from holdfast.rpc.access.audit import AuditEvent, Auditor
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.handlers import unary
from holdfast.rpc.overload.quotas import Quotas
from holdfast.storage.port import Store
from holdfast.v1 import log_pb2, quotas_pb2

SERVICE = quotas_pb2.DESCRIPTOR.services_by_name["Quotas"].full_name


class QuotaService:
    """All calls of ``holdfast.v1.Quotas``; ``timeout`` is in seconds everywhere.

    Args:
        level: of the cluster.
        quotas: counts the publishes at this broker.
    """

    def __init__(
        self, store: Store, bridge: EngineBridge, auditor: Auditor, level: FeatureLevel, quotas: Quotas
    ) -> None:
        self._quotas = quotas
        self._store = store
        self._bridge = bridge
        self._auditor = auditor
        self._level = level

    def handlers(self, default_timeout: float) -> grpc.GenericRpcHandler[bytes, bytes]:
        """What a server registers."""
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "SetQuota": unary(quotas_pb2.SetQuotaRequest, self.set, default_timeout),
                "RemoveQuota": unary(quotas_pb2.RemoveQuotaRequest, self.remove, default_timeout),
                "ListQuotas": unary(quotas_pb2.ListQuotasRequest, self.list, default_timeout),
            },
        )

    async def set(self, request: quotas_pb2.SetQuotaRequest, timeout: float) -> quotas_pb2.SetQuotaResponse:
        """Set a quota.

        Raises:
            InvalidArgumentError: it makes no sense.
            FailedPreconditionError: the cluster follows the rules of a release without quotas.
            LimitExceededError: as many as there may be.
        """
        await self._change("set quota", log_pb2.ChangeQuotaOp(quota=request.quota), timeout)
        return quotas_pb2.SetQuotaResponse()

    async def remove(
        self, request: quotas_pb2.RemoveQuotaRequest, timeout: float
    ) -> quotas_pb2.RemoveQuotaResponse:
        """Remove a quota, if there is one.

        Raises:
            HoldfastError: as ``set``.
        """
        quota = quotas_pb2.Quota(identity=request.identity, topic=request.topic)
        await self._change("remove quota", log_pb2.ChangeQuotaOp(quota=quota, remove=True), timeout)
        return quotas_pb2.RemoveQuotaResponse()

    async def list(
        self, request: quotas_pb2.ListQuotasRequest, timeout: float
    ) -> quotas_pb2.ListQuotasResponse:
        """All quotas."""
        await self._bridge.barrier(timeout)
        with self._store.read() as reader:
            return quotas_pb2.ListQuotasResponse(quotas=read_quotas(reader))

    async def _change(self, action: str, op: log_pb2.ChangeQuotaOp, timeout: float) -> None:
        await self._level.require(log_pb2.Op(change_quota=op))
        target = f"identity:{op.quota.identity}"
        event = AuditEvent(action, target, op.quota)
        await self._auditor.submit(event, log_pb2.Op(change_quota=op), timeout)
        await self._quotas.catch_up()
