"""Handles forks, replaced threads and the exit of the process that a client lives in."""

# The import of gRPC also imports `forking`, which must not find another of these modules half loaded.
import grpc  # noqa: F401
