"""Settings to constructor arguments of the layers below."""

from __future__ import annotations

from importlib.metadata import version

from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.rpc.settings import KIB, MIB, Settings

_DEFAULTS = EngineSettings()


def engine_settings(settings: Settings) -> EngineSettings:
    """Engine tunables; a small quota gets small reserves."""
    raft = settings.raft
    reserve = min(256 * MIB, settings.quota_bytes // 8)
    return EngineSettings(
        heartbeat=raft.heartbeat_ms / 1000,
        election_min=raft.election_timeout_min_ms / 1000,
        election_max=raft.election_timeout_max_ms / 1000,
        leader_fallback=1.5 * raft.election_timeout_max_ms / 1000,
        batch_interval=raft.batch_interval_ms / 1000,
        site=settings.site.lower(),
        auto_found=settings.auto_found,
        max_level=LATEST,
        release=version("holdfast"),
        upgrade_wait=settings.upgrade.wait_ms / 1000,
        # An operation may hold the largest request, plus room for its metadata.
        max_op_bytes=settings.limits.max_request_bytes + MIB,
        max_proposal_bytes=settings.limits.max_queued_bytes,
        storage_reserve=reserve,
        follower_reserve=reserve // 2,
        # Applied log entries that are only kept for followers must not fill a small quota.
        keep_entries=min(_DEFAULTS.keep_entries, max(8, settings.quota_bytes // (8 * MIB))),
        keep_entries_for_laggards=min(
            _DEFAULTS.keep_entries_for_laggards, max(64, settings.quota_bytes // (512 * KIB))
        ),
        # A log entry can be a megabyte large, so limit the bytes too. Otherwise the entries kept for one
        # absent follower could fill the other brokers' quota, and stop all publishing.
        keep_bytes=min(_DEFAULTS.keep_bytes, settings.quota_bytes // 8),
        keep_bytes_for_laggards=min(_DEFAULTS.keep_bytes_for_laggards, settings.quota_bytes // 4),
    )
