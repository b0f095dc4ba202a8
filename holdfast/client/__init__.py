"""Implements the client. Import from ``holdfast``, because this package's modules are private."""

from holdfast.client.process import forking  # noqa: F401 (It must come before the first channel.)
