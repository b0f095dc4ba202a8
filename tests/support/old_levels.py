"""Lets today's code write what a release of an earlier feature level wrote."""

from holdfast.cluster.levels import FIRST
from holdfast.storage import snapshot

_STREAM_VERSIONS = {1: 3, 2: 4, 3: 5, 4: 6}


def number_snapshots_as_of(level, monkeypatch):
    """Give snapshots the version of that level's release. The rest of their bytes is the same."""
    monkeypatch.setattr(snapshot, "STREAM_VERSION", _STREAM_VERSIONS.get(level, snapshot.STREAM_VERSION))


def serve_every_level(monkeypatch):
    """Let clients write at a level that this release does not serve."""
    monkeypatch.setattr("holdfast.rpc.node.feature_level.LOWEST_SERVED", FIRST)
    monkeypatch.setattr("holdfast.client.transport.connection.too_old", lambda status: None)
