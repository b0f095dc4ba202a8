"""Serves gRPC's reflection in the versions v1 and v1alpha.

grpcio-reflection has only v1alpha. The messages of v1 are the same on the wire, so its servicer answers both.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Any

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, text_format
from grpc_reflection.v1alpha import reflection, reflection_pb2

SERVICES = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")


class Descriptors:
    """Extends the process's descriptor pool with the file of v1, and with methods as symbols."""

    def __init__(self) -> None:
        file = descriptor_pb2.FileDescriptorProto.FromString(reflection_pb2.DESCRIPTOR.serialized_pb)
        # Use a separate pool, because an application with an embedded broker might register v1 itself.
        self._v1 = descriptor_pool.DescriptorPool()
        self._v1.Add(text_format.Parse(str(file).replace("v1alpha", "v1"), type(file)()))

    def __getattr__(self, lookup: str) -> Any:
        return partial(self._find, lookup)

    def FindFileContainingSymbol(self, symbol: str) -> Any:
        """Find the file of a symbol. Protobuf's own lookup knows no methods."""
        with suppress(KeyError):
            return self._find("FindMethodByName", symbol).containing_service.file
        return self._find("FindFileContainingSymbol", symbol)

    def _find(self, lookup: str, *arguments: Any) -> Any:
        with suppress(KeyError):
            return getattr(descriptor_pool.Default(), lookup)(*arguments)
        return getattr(self._v1, lookup)(*arguments)


def handlers(names: Iterable[str]) -> list[Any]:
    """Return the handlers of both versions, which list these services and themselves."""
    servicer = reflection.aio.ReflectionServicer((*names, *SERVICES), Descriptors())  # type: ignore[attr-defined]
    method = grpc.stream_stream_rpc_method_handler(
        servicer.ServerReflectionInfo,
        reflection_pb2.ServerReflectionRequest.FromString,
        reflection_pb2.ServerReflectionResponse.SerializeToString,
    )
    return [grpc.method_handlers_generic_handler(name, {"ServerReflectionInfo": method}) for name in SERVICES]
