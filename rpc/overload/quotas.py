"""Limits how much each caller may publish through this broker.

Each bound is a token bucket, kept as the time at which it would be full again: the generic cell rate
algorithm of ATM networks. A second's worth may come at once. A caller that has used half of that is asked to
pause; one that has used all of it is refused, or answered later if it does not understand refusals.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from holdfast.cluster.ports import EventSink
from holdfast.cluster.state.quotas import EACH, read_quotas
from holdfast.common.priorities import Priority
from holdfast.errors import HoldfastError, QuotaExceededError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.node.events import PublishShed
from holdfast.rpc.overload.waiting import Rate, WaitingRoom
from holdfast.storage.port import Store
from holdfast.v1 import quotas_pb2

logger = logging.getLogger("holdfast.rpc.quotas")

#: A caller may use ``BURST_S`` seconds' worth of its quota at once. Past ``_FREE_S``, it is asked to pause.
BURST_S = 1.0
_FREE_S = 0.5
#: However large a publish is, it uses up at most this many seconds' worth of a quota.
LONGEST_S = 30.0
#: Once there are this many buckets, the unused buckets are dropped.
_MOST_BUCKETS = 10_000
_READ_S = 10.0
_STREAM_PAUSE_MS = 1_000

#: The topics of a request, each with its bytes.
Parts = Sequence[tuple[str, int]]


class Quotas:
    """Counts what callers publish, by the quotas of the cluster; event loop only.

    Args:
        store: read when quotas have changed.
        bridge: reports such changes.
        max_calls, max_bytes: the limits for delayed publishes. Further ones are refused.
        emit: an optional sink for refusals.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        max_calls: int,
        max_bytes: int,
        emit: EventSink | None = None,
    ) -> None:
        self._store = store
        self._bridge = bridge
        self._room = WaitingRoom(max_calls, max_bytes)
        self._emit = emit
        self._quotas: Mapping[tuple[str, str], quotas_pb2.Quota] = {}
        self._index = -1
        self._reading: asyncio.Task[None] | None = None
        self._buckets: dict[tuple[str, str], Rate] = {}
        self._streams = Counter[str]()

    def close(self) -> None:
        """End all waits, because the broker stops."""
        self._room.close()

    @property
    def may_apply(self) -> bool:
        """Tell whether there are quotas, or whether that is not known before ``catch_up``."""
        return bool(self._quotas) or self._bridge.progress.access_index != self._index

    async def catch_up(self) -> None:
        """Return when the quotas that this broker has stored are loaded."""
        if self._bridge.progress.access_index != self._index:
            self._reading = self._reading or asyncio.get_running_loop().create_task(self._read())
            await asyncio.shield(self._reading)

    async def admit(self, parts: Parts, priority: Priority, timeout: float, *, refuse: bool) -> int:
        """Count a request, and return the milliseconds for which its caller should pause.

        Args:
            parts: the topics and their bytes. All are checked before any is charged.
            timeout: seconds for which the call may be held.
            refuse: the caller understands refusals.

        Raises:
            QuotaExceededError: the caller has used up its quota; nothing was counted.
        """
        await self.catch_up()
        identity = CALLER.get().identity
        now = asyncio.get_running_loop().time()
        costs = list(self._costs(identity, parts))
        if not costs:
            return 0
        size = sum(size for _, size in parts)
        used, scope = max((bucket.used(now), name) for bucket, _, name in costs)
        late = used - BURST_S
        if late >= 0 and (refuse or late >= timeout or not self._room.fits(size)):
            error = _exceeded(identity, scope, used - _FREE_S)
            if self._emit is not None:
                self._emit(PublishShed(priority.word, "quota", error.message))
            raise error
        for bucket, seconds, _ in costs:
            bucket.take(seconds, now)
        if late > 0:
            with self._room.hold(size):
                await self._room.sleep(late)
            return 0
        most = max(bucket.used(now) for bucket, _, _ in costs)
        return round(max(0.0, most - _FREE_S) * 1000)

    def give_back(self, parts: Parts) -> None:
        """Refund the quota of a publish that passed ``admit`` but was refused later."""
        for bucket, seconds, _ in self._costs(CALLER.get().identity, parts):
            bucket.free_at -= seconds

    @contextmanager
    def stream(self) -> Iterator[None]:
        """Count a stream of the caller while it is open; call ``catch_up`` first.

        Raises:
            QuotaExceededError: the caller has reached its limit of streams.
        """
        identity = CALLER.get().identity
        quota = self._find(identity, "")
        if quota is not None and quota.streams and self._streams[identity] >= quota.streams:
            raise QuotaExceededError(
                f"{identity} has {quota.streams} open publish streams, which is the maximum of its quota",
                retry_after_ms=_STREAM_PAUSE_MS,
                metadata={"cause": "quota", "identity": identity},
            )
        self._streams[identity] += 1
        try:
            yield
        finally:
            self._streams[identity] -= 1
            if not self._streams[identity]:
                del self._streams[identity]

    def _costs(self, identity: str, parts: Parts) -> Iterator[tuple[Rate, float, str]]:
        """Yield what each part uses of each quota that counts for it, in seconds, with the quota's topic."""
        for topic, size in parts:
            for name in ("", topic):
                quota = self._find(identity, name)
                if quota is not None and (seconds := _seconds(quota, size)):
                    yield self._bucket(identity, name), min(seconds, LONGEST_S), name

    def _find(self, identity: str, topic: str) -> quotas_pb2.Quota | None:
        quotas = self._quotas
        return quotas.get((identity, topic)) or quotas.get((EACH, topic))

    def _bucket(self, identity: str, topic: str) -> Rate:
        bucket = self._buckets.get((identity, topic))
        if bucket is None:
            if len(self._buckets) >= _MOST_BUCKETS:
                now = asyncio.get_running_loop().time()
                self._buckets = {key: each for key, each in self._buckets.items() if each.used(now) > 0}
            bucket = self._buckets[identity, topic] = Rate()
        return bucket

    async def _read(self) -> None:
        try:
            while self._index != (index := self._bridge.progress.access_index):
                await self._bridge.wait_applied(index, _READ_S)
                self._quotas = await asyncio.to_thread(self._load)
                self._index = index
        except HoldfastError as error:
            logger.debug("reading the quotas will be retried: %s", error)
        finally:
            self._reading = None

    def _load(self) -> Mapping[tuple[str, str], quotas_pb2.Quota]:
        with self._store.read() as reader:
            return {(quota.identity, quota.topic): quota for quota in read_quotas(reader)}


def _seconds(quota: quotas_pb2.Quota, size: int) -> float:
    """Return the seconds of a quota that one request of this size uses."""
    by_bytes = size / quota.bytes_per_second if quota.bytes_per_second else 0.0
    by_requests = 1 / quota.requests_per_second if quota.requests_per_second else 0.0
    return max(by_bytes, by_requests)


def _exceeded(identity: str, topic: str, seconds: float) -> QuotaExceededError:
    facts = {"cause": "quota", "identity": identity}
    where = "this broker"
    if topic:
        facts["topic"] = topic
        where = f"topic {topic}"
    pause_ms = max(1, round(seconds * 1000))
    return QuotaExceededError(
        f"{identity} has used up its quota of {where}; retry in {pause_ms} ms",
        retry_after_ms=pause_ms,
        metadata=facts,
    )
