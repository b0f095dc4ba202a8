"""Implements the client. Import from ``holdfast``, because this package's modules are private."""

# This import patches grpcio. The patch cannot wait for the first client: another library's channel may start
# gRPC's polling thread earlier, and forked children would then crash.
from holdfast.client.process import forking  # noqa: F401
