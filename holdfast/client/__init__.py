"""The client SDK. Import from ``holdfast``; this package's modules are private."""

from holdfast.client.process import forking  # noqa: F401 (first, before anything imports gRPC)
