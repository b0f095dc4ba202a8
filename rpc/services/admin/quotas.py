"""Serves the calls about quotas. Any broker takes any call, and changes go through the log."""

from __future__ import annotations

from holdfast.cluster.state.quotas import read_quotas
from holdfast.rpc.access.audit import AuditEvent
from holdfast.rpc.access.rules import administer
from holdfast.rpc.runtime.service import Service, call
from holdfast.v1 import log_pb2, quotas_pb2


class QuotaService(Service):
    """Serves all calls of ``holdfast.v1.Quotas``."""

    @call("Quotas/SetQuota", administer, audit=lambda request: _event("set quota", request.quota))
    async def set(
        self, request: quotas_pb2.SetQuotaRequest, timeout: float, event: AuditEvent
    ) -> quotas_pb2.SetQuotaResponse:
        """Set a quota.

        Raises:
            InvalidArgumentError: it makes no sense.
            FailedPreconditionError: the cluster follows the rules of a release without quotas.
            LimitExceededError: as many as there may be.
        """
        op = log_pb2.ChangeQuotaOp(quota=request.quota)
        await self._node.submit(log_pb2.Op(change_quota=op), timeout, event)
        return quotas_pb2.SetQuotaResponse()

    @call("Quotas/RemoveQuota", administer, audit=lambda request: _event("remove quota", _named(request)))
    async def remove(
        self, request: quotas_pb2.RemoveQuotaRequest, timeout: float, event: AuditEvent
    ) -> quotas_pb2.RemoveQuotaResponse:
        """Remove a quota, if there is one.

        Raises:
            HoldfastError: as ``set``.
        """
        op = log_pb2.ChangeQuotaOp(quota=_named(request), remove=True)
        await self._node.submit(log_pb2.Op(change_quota=op), timeout, event)
        return quotas_pb2.RemoveQuotaResponse()

    @call("Quotas/ListQuotas", administer)
    async def list(
        self, request: quotas_pb2.ListQuotasRequest, timeout: float
    ) -> quotas_pb2.ListQuotasResponse:
        """Return all quotas."""
        await self._bridge.barrier(timeout)
        with self._store.read() as reader:
            return quotas_pb2.ListQuotasResponse(quotas=read_quotas(reader))


def _named(request: quotas_pb2.RemoveQuotaRequest) -> quotas_pb2.Quota:
    return quotas_pb2.Quota(identity=request.identity, topic=request.topic)


def _event(action: str, quota: quotas_pb2.Quota) -> AuditEvent:
    return AuditEvent(action, f"identity:{quota.identity}", quota)
