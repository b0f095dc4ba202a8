"""What users write of a group's tenants: whose turn it is, and how many records each may have."""

from __future__ import annotations

import re
from typing import TypeAlias

from holdfast.client.model.inputs import check_count
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import bus_pb2

#: ``10`` or ``"10/s"`` a second, ``"600/m"`` a minute, ``"5/h"`` an hour, ``"3/90s"`` in 90 seconds.
TenantRate: TypeAlias = int | str

_SECONDS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_RATE = re.compile(r"([0-9]{1,7})(?:/([0-9]{0,5})([smhd]))?")


def add_tenants(
    message: bus_pb2.GroupDefinition, fair_by: object, tenant_rate: object, tenant_concurrency: object
) -> None:
    """Put into a definition what is not None.

    Raises:
        InvalidArgumentError: one of them makes no sense.
    """
    if fair_by is not None:
        if not isinstance(fair_by, str):
            raise _invalid("fair_by", f"must be 'key' or the name of a header, not {fair_by!r}")
        message.fair_by = fair_by
    if tenant_rate is not None:
        message.tenant_rate, message.tenant_rate_seconds = _parse(tenant_rate)
    if tenant_concurrency is not None:
        check_count(tenant_concurrency, "tenant_concurrency", 100_000)
        assert isinstance(tenant_concurrency, int)
        message.tenant_concurrency = tenant_concurrency


def tenant_rate_of(message: bus_pb2.GroupDefinition) -> TenantRate | None:
    """The rate that a definition has, as users write it."""
    if not message.tenant_rate:
        return None
    seconds = message.tenant_rate_seconds or 1
    if seconds == 1:
        return message.tenant_rate
    for unit, length in _SECONDS.items():
        if seconds == length:
            return f"{message.tenant_rate}/{unit}"
    return f"{message.tenant_rate}/{seconds}s"


def _parse(rate: object) -> tuple[int, int]:
    """Records, and in how many seconds."""
    records, seconds = rate, 1
    if isinstance(rate, str):
        found = _RATE.fullmatch(rate)
        if found is None:
            raise _invalid("tenant_rate", f"must be like 10 (a second), '600/m' or '5/h', not {rate[:40]!r}")
        records, seconds = int(found[1]), int(found[2] or 1) * _SECONDS[found[3] or "s"]
        if not 1 <= seconds <= 86_400:
            raise _invalid("tenant_rate", "counts records in 1 second to a day")
    check_count(records, "tenant_rate", 1_000_000)
    assert isinstance(records, int)
    return records, seconds


def _invalid(field: str, what: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"{field} {what}", metadata={"field": field})
