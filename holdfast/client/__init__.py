"""Implements the client. Import from ``holdfast``, because this package's modules are private."""

from holdfast.common.imports import import_after

# That module patches grpcio. The patch cannot wait for the first client: another library's channel may start
# gRPC's polling thread earlier, and forked children would then crash. It does wait for grpcio, because an
# outbox encodes its rows with this package's modules, and needs no gRPC.
import_after("grpc", "holdfast.client.process.forking")
