"""Provides the access rules by which services declare who may make each call."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any, NamedTuple

from google.protobuf.message import Message

from holdfast.common.identities import Action
from holdfast.rpc.access.policy import ADMINISTER, SOME_GRANT, Need


class Free(Enum):
    """Calls whose request does not decide."""

    #: Anyone may call the method. Load balancers need the health check, and clients need the status to find
    #: the leader.
    EVERYBODY = "everybody"
    #: The caller must be authenticated, unless anonymous callers have at least one grant.
    KNOWN = "known"
    #: The service checks the permission itself, once it knows which resources the call uses. This is for hot
    #: paths, and for lists. A service that looks a name up before it checks declares ``some_grant`` instead.
    SERVICE = "service"


class Rule(NamedTuple):
    """Says which permissions a call needs, depending on its request.

    Args:
        request: the type of its message.
    """

    request: type[Message]
    needs: Callable[[Any], Iterable[Need]]


def on_topic(action: Action | None, field: str = "topic") -> Callable[[Any], Iterable[Need]]:
    """Require a permission on the topic that a field of the request names."""
    return lambda request: (Need(action, "topic", getattr(request, field)),)


def on_group(action: Action | None, field: str = "group") -> Callable[[Any], Iterable[Need]]:
    """Require a permission on the group that a field of the request names."""
    return lambda request: (Need(action, "group", getattr(request, field)),)


def administer(request: Any) -> Iterable[Need]:
    """Require an administrator."""
    return (ADMINISTER,)


def some_grant(request: Any) -> Iterable[Need]:
    """Require any grant. The service then demands the right one, which depends on what is stored."""
    return (SOME_GRANT,)


#: The rules of gRPC's own services, by path.
GRPC_RULES: Mapping[str, Free] = {
    "/grpc.health.v1.Health/Check": Free.EVERYBODY,
    "/grpc.health.v1.Health/List": Free.EVERYBODY,
    "/grpc.health.v1.Health/Watch": Free.EVERYBODY,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": Free.KNOWN,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": Free.KNOWN,
}
