"""Manages topics, and reports the cluster's state."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from typing_extensions import deprecated

from holdfast.client.calls.topic_requests import Admin, to_topic_info
from holdfast.client.model.backlog import BacklogLimit, to_limits
from holdfast.client.model.compaction import CompactionProgress
from holdfast.client.model.inputs import to_whole
from holdfast.client.model.times import Duration, Milliseconds, seconds_of, to_ms
from holdfast.client.model.types import ClusterInfo, PartitionDigest, TopicInfo
from holdfast.client.options import ClientOptions
from holdfast.errors import HoldfastError, InvalidArgumentError
from holdfast.settings import units
from holdfast.settings.topics import TOPIC_LIMITS, TOPIC_SETTINGS
from holdfast.settings.wire import write_setting
from holdfast.v1 import topics_pb2

logger = logging.getLogger(__name__)

#: Brokers reset these settings when an update lacks them. They keep those whose fields are optional.
_RESET_IF_ABSENT = [
    field.name for field in topics_pb2.TopicLimits.DESCRIPTOR.fields if not field.has_presence
]


class TopicCalls:
    """The part of ``Client`` that is about topics and the cluster."""

    options: ClientOptions

    @property
    def _administrator(self) -> Admin:
        raise NotImplementedError

    def _forget(self, topic: str) -> None:
        raise NotImplementedError

    async def create_topic(
        self,
        name: str,
        *,
        partitions: int = 0,
        max_record_bytes: int = 0,
        retention_ms: Milliseconds = 0,
        retention_bytes: int = 0,
        idempotency_ttl_ms: Milliseconds = 0,
        backlog: Iterable[BacklogLimit] = (),
        priority: str = "normal",
        compact_after_ms: Milliseconds = 0,
        tombstone_ttl_ms: Milliseconds = 0,
        archive_after_ms: Milliseconds = 0,
        if_not_exists: bool = False,
        timeout: Duration | None = None,
    ) -> TopicInfo:
        """Create a topic.

        Args:
            name: 1 to 249 characters of ``[A-Za-z0-9._-]``.
            partitions: the number of partitions, up to 1,024. 0 means the broker's default.
            max_record_bytes: the maximum size of a record. 0 means the broker's default.
            retention_ms: keep records this long, by append time. 0 means forever.
            retention_bytes: the size to which each partition is trimmed. 0 means no limit.
            idempotency_ttl_ms: how long the topic remembers idempotency keys, from one second to seven days.
                With 0, the topic refuses them.
            backlog: how far groups may fall behind before producers are slowed down, then refused.
            priority: overloaded brokers refuse `bulk` records first, then `normal` ones, and `critical` ones
                last.
            compact_after_ms: turns compaction on. A record is removed once a later record of its key is this
                old. Records without a key stay. 0 means no compaction.
            tombstone_ttl_ms: how long a tombstone, which is a key with an empty value, stays after the older
                records of its key were removed. 0 means a day.
            archive_after_ms: move records of this age to the location of ``set_archive``, where they stay
                readable. 0 means never. A compacted topic cannot be archived.
            if_not_exists: accept an existing topic with the same number of partitions. The topic keeps its
                settings. A warning is logged if they differ from an argument that is not at its default.

        Raises:
            TopicExistsError: the topic exists already.
            InvalidArgumentError: name, partitions or limits are invalid.
        """
        limits = new_topic_limits(**_named(locals()))
        number = to_whole(partitions, "partitions")
        created = await self._administrator.create_topic(name, number, limits, if_not_exists, timeout)
        self._forget(name)
        if if_not_exists:
            warn_of_kept_settings(created, limits)
        return created

    async def topic(self, name: str, *, timeout: Duration | None = None) -> TopicInfo:
        """Return a topic's settings and the offsets of its partitions.

        Raises:
            UnknownTopicError: the topic does not exist.
        """
        return await self._administrator.topic(name, timeout)

    async def topics(self, *, timeout: Duration | None = None) -> list[TopicInfo]:
        """List all topics.

        Raises:
            HoldfastError: no broker answered in time.
        """
        return await self._administrator.topics(timeout)

    async def change_topic(
        self,
        name: str,
        *,
        max_record_bytes: int | None = None,
        retention_ms: Milliseconds | None = None,
        retention_bytes: int | None = None,
        idempotency_ttl_ms: Milliseconds | None = None,
        backlog: Iterable[BacklogLimit] | None = None,
        priority: str | None = None,
        compact_after_ms: Milliseconds | None = None,
        tombstone_ttl_ms: Milliseconds | None = None,
        archive_after_ms: Milliseconds | None = None,
        timeout: Duration | None = None,
    ) -> TopicInfo:
        """Change the given settings of a topic, and keep the others.

        Args:
            max_record_bytes: the maximum size of a record. 0 means the broker's default.
            retention_ms: milliseconds after which records are trimmed. 0 means never.
            retention_bytes: the size to which each partition is trimmed. 0 means no limit.
            idempotency_ttl_ms: how long the topic remembers new idempotency keys. From feature level 6 on,
                earlier keys also expire once a shorter time has passed. With 0, the topic refuses keys.
            backlog: the backlog limits of all groups. An empty list removes all limits.
            priority: as in ``create_topic``. Brokers apply it at once, but open clients keep using the buffer
                of the old priority.
            compact_after_ms: as ``create_topic``; 0 turns compaction off.
            tombstone_ttl_ms: as ``create_topic``.
            archive_after_ms: as ``create_topic``. With 0, no further records move, and archived records stay
                readable.

        Raises:
            UnknownTopicError: the topic does not exist.
            InvalidArgumentError: a value exceeds a limit of the cluster.
        """
        limits, unnamed = _changes(_named(locals()))
        updated = await self._administrator.change_topic(name, limits, unnamed, timeout)
        self._forget(name)
        return updated

    @deprecated("use change_topic, which keeps the settings that are not named", category=None)
    async def update_topic(
        self,
        name: str,
        *,
        max_record_bytes: int | None = None,
        retention_ms: Milliseconds | None = None,
        retention_bytes: int | None = None,
        idempotency_ttl_ms: Milliseconds | None = None,
        backlog: Iterable[BacklogLimit] | None = None,
        priority: str | None = None,
        compact_after_ms: Milliseconds | None = None,
        tombstone_ttl_ms: Milliseconds | None = None,
        archive_after_ms: Milliseconds | None = None,
        timeout: Duration | None = None,
    ) -> TopicInfo:
        """Replace all settings of a topic: those that are not named go back to their defaults.

        This call is deprecated: ``change_topic`` takes the same arguments and keeps what is not named. Here,
        only the settings of compaction and the archive are kept. A warning is logged when another is cleared.

        Raises:
            UnknownTopicError: the topic does not exist.
            InvalidArgumentError: a value exceeds a limit of the cluster.
        """
        limits, unnamed = _changes(_named(locals()))
        before = await self._administrator.topic(name, timeout)
        updated = await self._administrator.update_topic(name, limits, timeout)
        self._forget(name)
        cleared = [
            f"{setting}={getattr(before, setting)!r}"
            for setting in unnamed
            if getattr(before, setting) != getattr(updated, setting)
        ]
        if cleared:
            logger.warning(
                "update_topic(%r) cleared %s, because it resets every setting that is not named; "
                "change_topic keeps them",
                name,
                ", ".join(cleared),
            )
        return updated

    async def compact_topic(
        self,
        name: str,
        *,
        on_progress: Callable[[CompactionProgress], object] | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Run one pass of compaction now, and return the number of removed records.

        Brokers also compact in the background. The pass follows the topic's settings. After a change of
        leader the number may be too low.

        Args:
            on_progress: called about twice a second, and at the end.
            timeout: the seconds for the whole pass. With None, the call waits as long as the cluster answers.

        Raises:
            UnknownTopicError: the topic does not exist.
            FailedPreconditionError: the topic is not compacted.
            DeadlineExceededError: the timeout has passed; the pass continues on the brokers.
        """
        return await self._administrator.compact_topic(name, on_progress, timeout)

    async def delete_topic(self, name: str, *, timeout: Duration | None = None) -> None:
        """Delete a topic, its records, and the offsets groups hold in it.

        Raises:
            UnknownTopicError: the topic does not exist.
        """
        await self._administrator.delete_topic(name, timeout)
        self._forget(name)

    async def status(self, *, timeout: Duration | None = None) -> ClusterInfo:
        """Return one broker's view of itself and its cluster.

        Raises:
            HoldfastError: no broker answered in time.
        """
        return await self._administrator.status(timeout)

    async def statuses(self, *, timeout: Duration = 2.0) -> dict[str, ClusterInfo | HoldfastError]:
        """Return each known broker's view by address, or its error if it did not answer."""
        return await self._administrator.statuses(seconds_of(timeout, "timeout"))

    async def digest(
        self, topic: str = "", *, min_applied_index: int = 0, timeout: Duration | None = None
    ) -> list[PartitionDigest]:
        """Return the digests of one broker's partitions. Brokers with equal records have equal digests.

        Args:
            topic: the topic's name. The default is all topics.
            min_applied_index: wait until the broker has applied this log index.

        Raises:
            UnknownTopicError: no such topic.
            DeadlineExceededError: the index was not reached in time.
        """
        return await self._administrator.digest(topic, min_applied_index, timeout)


def new_topic_limits(**settings: Any) -> topics_pb2.TopicLimits:
    """Check the settings of ``create_topic``, and return their wire form."""
    for unknown in sorted(settings.keys() - {each.name for each in TOPIC_LIMITS}):
        raise InvalidArgumentError(f"a topic has no setting {unknown}", metadata={"field": unknown})
    return _limits(
        {name: value for name, value in settings.items() if value not in (0, "") or name in _RESET_IF_ABSENT}
    )


def warn_of_kept_settings(topic: TopicInfo, limits: topics_pb2.TopicLimits) -> None:
    """Log the settings that ``create_topic`` was given, and that the existing topic does not have."""
    asked, differences = to_topic_info(topics_pb2.Topic(limits=limits)), []
    for setting in (field.name for field, _ in limits.ListFields()):
        has, wanted = getattr(topic, setting), getattr(asked, setting)
        same = set(has) == set(wanted) if setting == "backlog" else has == wanted
        if not same and wanted != TOPIC_SETTINGS[setting].default:
            differences.append(f"{setting} is {has!r}, not {wanted!r}")
    if differences:
        logger.warning(
            "topic %s exists and keeps its settings: %s. To change them, use change_topic or "
            "`holdfast topic update`",
            topic.name,
            "; ".join(differences),
        )


def _named(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings among a call's arguments that are not None."""
    return {each.name: arguments[each.name] for each in TOPIC_LIMITS if arguments.get(each.name) is not None}


def _changes(named: Mapping[str, Any]) -> tuple[topics_pb2.TopicLimits, list[str]]:
    """Return the wire form of an update, and the names of the other settings that it would reset."""
    return _limits(named), [name for name in _RESET_IF_ABSENT if name not in named]


def _limits(named: Mapping[str, Any]) -> topics_pb2.TopicLimits:
    limits = topics_pb2.TopicLimits()
    for name, given in named.items():
        setting = TOPIC_SETTINGS[name]
        value = to_ms(given, name) if isinstance(setting.unit, units.Milliseconds) else given
        if value == 0 and given != 0:
            logger.warning("%s=%r means that %s; if you want that, pass 0", name, given, setting.zero)
        if name == "backlog":
            limits.backlog.extend(to_limits(given))
        elif (name, value) != ("priority", "normal"):  # A topic without a priority is normal.
            write_setting(limits, setting, value)
    return limits
