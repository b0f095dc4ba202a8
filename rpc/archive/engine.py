"""Writes, reads and deletes the archive's objects, in step with their rows in the log."""

from __future__ import annotations

import asyncio
import logging
import math
import re
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from holdfast.cluster.archive import ownership
from holdfast.cluster.archive.ownership import MARKER
from holdfast.cluster.archive.planning import Sizes
from holdfast.cluster.commands import encode_op
from holdfast.cluster.configuration import applied_configuration
from holdfast.cluster.ports import Clock, EventSink
from holdfast.cluster.results import PeerStatus
from holdfast.cluster.state.archive_ops import (
    MAX_SETTLED,
    MAX_TEXT,
    expect_location,
    has_objects,
    incomplete_copy,
)
from holdfast.errors import (
    ConfigurationError,
    FailedPreconditionError,
    InvalidArgumentError,
    UnavailableError,
)
from holdfast.rpc.archive.bucket import Bucket, MeteredBucket, MissingObjectError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.services.common.steps import STEP_TIMEOUT_S, StepDriver
from holdfast.storage import archive, chunks, journal, topics
from holdfast.storage.archive import ChunkRow, ObjectRow
from holdfast.storage.chunks import DamagedChunkError, Packed
from holdfast.storage.partitions import IndexRow
from holdfast.storage.port import Reader, Store
from holdfast.v1 import log_pb2

logger = logging.getLogger(__name__)

_T = TypeVar("_T")

_LOCATION = re.compile(r"/|file:///|(?!file:)[a-z][a-z0-9+.-]+://", re.IGNORECASE)
_SWEEP_EVERY_S = 86_400.0
#: An unanswered upload may arrive this much later: obstore retries for 180 s, and gives a request 30 s.
_LATE_UPLOAD_S = 300.0
#: A frozen broker or mount keeps no timeout, so a sweep follows the deletion of an abandoned upload.
_SWEEP_AGAIN_S = 600.0
#: A broker remembers this many damaged chunks. The status names one of them, and a verify lists them.
_MAX_DAMAGED = 100
#: A deletion waits this long for connected members to confirm the log, and looks at this interval.
_CONFIRM_S, _CONFIRM_POLL_S = 2.0, 0.02


class Archive:
    """Gives the services and jobs of one node the archive.

    Attributes:
        writing: held while this node has an open object.
        problems: why each of the leader's jobs fails at present.
        failed_reads: how often the store was unavailable for a read.
        late_upload_s: how long an object whose upload got no answer keeps its row.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        steps: StepDriver,
        clock: Clock,
        open_bucket: Callable[[str], Bucket],
        delete_after_ms: int,
        emit: EventSink | None,
        peers: Callable[[], Sequence[PeerStatus]],
    ) -> None:
        self._store, self._bridge, self._steps, self._clock = store, bridge, steps, clock
        self._open_bucket, self._delete_after_us, self._emit = open_bucket, 1_000 * delete_after_ms, emit
        self._peers = peers
        self._opened: tuple[str, Bucket] | None = None
        self.sizes = Sizes()
        self.writing = asyncio.Lock()
        self.problems: dict[str, str] = {}
        self.failed_reads = 0
        self._damaged: dict[ChunkRow, str] = {}
        self._swept_at = -math.inf
        #: Sweeps are frequent until this time.
        self._late_until = -math.inf
        #: The log index at which this node first saw each dead object. Even a lagging member reaches it.
        self._dead_at: dict[int, int] = {}
        self.late_upload_s = _LATE_UPLOAD_S
        #: The monotonic time until which an upload may arrive, for each object that has never held a chunk.
        self._arrives_until: dict[str, float] = {}

    @property
    def dead_objects(self) -> int:
        """Return the number of dead objects that the last ``collect`` has found."""
        return len(self._dead_at)

    @property
    def sweep_at(self) -> float:
        """Return the monotonic time at which the next ``sweep`` is due."""
        return self._swept_at + (_SWEEP_AGAIN_S if self._swept_at < self._late_until else _SWEEP_EVERY_S)

    @property
    def problem(self) -> str:
        """Return why the leader cannot upload or delete at present, or else an empty text."""
        return "; ".join(sorted(set(self.problems.values())))

    @property
    def damage(self) -> str:
        """Describe a needed chunk whose last download was damaged, if any. Other threads may call this."""
        return next(iter(self._read(self._current_damage).values()), "")

    def _current_damage(self, r: Reader) -> dict[ChunkRow, str]:
        return {
            chunk: message for chunk, message in self._damaged.copy().items() if archive.is_current(r, chunk)
        }

    def location(self) -> log_pb2.ArchiveLocation | None:
        """Return the archive's location, or None if the cluster has no archive."""
        return self._read(archive.read_location)

    def bucket(self) -> Bucket:
        """Return the bucket at the present location.

        Raises:
            FailedPreconditionError: the cluster has no archive.
            UnavailableError: this broker lacks the library or the settings for the store.
        """
        url = self._read(expect_location).url
        if self._opened is None or self._opened[0] != url:
            try:
                bucket = self._open_bucket(url)
            except ConfigurationError as error:
                raise UnavailableError(f"this broker cannot use the archive: {error.message}") from error
            self._opened = (
                url,
                bucket if self._emit is None else MeteredBucket(bucket, self._clock, self._emit),
            )
        return self._opened[1]

    async def prepare(self, url: str, take_over: bool = False) -> log_pb2.Op:
        """Check a location, give it a marker, and return the operation that makes it the archive.

        Raises:
            InvalidArgumentError: the text names no usable location.
            FailedPreconditionError: the location fails, is another cluster's, or lacks archived objects.
        """
        url = _checked_url(url)
        await self._bridge.barrier(STEP_TIMEOUT_S)
        op = log_pb2.SetArchiveOp(url=url, take_over=take_over, next_object=self._read(archive.next_number))
        try:
            op.marker = await self._claim(self._open_bucket(url), url)
        except ConfigurationError as error:
            raise InvalidArgumentError(error.message, metadata={"field": "url"}) from error
        except UnavailableError as error:
            raise FailedPreconditionError(f"the location was not set, because {error.message}") from error
        return log_pb2.Op(set_archive=op)

    async def _claim(self, bucket: Bucket, url: str) -> str:
        """Write the marker of a location that this cluster may use, and return its token."""
        old = self.location() or log_pb2.ArchiveLocation()
        history = self._read(applied_configuration).history
        token = await _read_token(bucket, old.marker)
        if token and token != old.marker and not ownership.is_token_of(token, history):
            raise FailedPreconditionError(
                f"{url} is the archive of another cluster, as its file {MARKER} says; choose another folder"
            )
        if self._read(has_objects) and (url, token) != (old.url, old.marker):
            needed = await self._scan(lambda r: {o.name for o in archive.scan_objects(r) if not o.is_dead})
            if not needed.issubset(await bucket.names()):
                if url == old.url:
                    raise FailedPreconditionError(
                        f"{url} lacks its file {MARKER} and archived objects; check that it is mounted, "
                        "or put the files back"
                    )
                raise incomplete_copy(old.url, url)
            token = old.marker
        token = token or ownership.new_token(history, self._clock.wall_us())
        for name in (MARKER, ownership.marker_copy(token)):
            await bucket.write(name, ownership.encode_marker(token))
        return token

    async def check_marker(self) -> None:
        """Check that this broker sees the cluster's archive, and not, for example, an empty mount point.

        Raises:
            UnavailableError: the marker cannot be read, is missing, or is another archive's.
        """
        location = self._read(expect_location)
        token = await _read_token(self.bucket(), location.marker)
        if token != location.marker:
            found = "belongs to another archive" if token else "is missing"
            raise UnavailableError(
                f"the file {MARKER} at {location.url} {found}; all brokers must share this location"
            )

    async def read(self, name: str, start: int = 0, length: int | None = None) -> bytes:
        """Return an object or a range of it.

        Raises:
            MissingObjectError: the archive is there, but lacks the object.
            UnavailableError: the store fails, or this broker sees, for example, an empty mount point.
        """
        try:
            try:
                return await self.bucket().read(name, start, length)
            except MissingObjectError:
                await self.check_marker()
                raise
        except UnavailableError:
            self.failed_reads += 1
            raise

    async def download(self, chunk: ChunkRow) -> bytes:
        """Return the checked bytes of a chunk, without a cache.

        Raises:
            DamagedChunkError: the object is missing or damaged.
            UnavailableError: the store fails, or the chunk was dropped or replaced meanwhile.
        """
        holder = self._read(lambda r: archive.read_object(r, chunk.object_number))
        if holder is None:
            raise UnavailableError(f"{chunk} have left their archive object meanwhile; read them again")
        try:
            data = await self.read(holder.name, chunk.position, chunk.length)
            chunks.check(chunk, data)
        except MissingObjectError as error:
            raise self._note_damage(chunk, f"the object {holder.name} is missing") from error
        except DamagedChunkError as error:
            raise self._note_damage(
                chunk, f"the object {holder.name} has changed since its upload"
            ) from error
        self._damaged.pop(chunk, None)
        return data

    def _note_damage(self, chunk: ChunkRow, what: str) -> DamagedChunkError:
        """Remember a damaged chunk for the status, and return the error for its reader."""
        with self._store.read() as reader:
            topic = topics.read(reader, chunk.topic_id)
            self._damaged = self._current_damage(reader)
        error = chunks.damaged_chunk(chunk, what, topic.name if topic else "")
        if len(self._damaged) < _MAX_DAMAGED:
            self._damaged[chunk] = error.message
        return error

    async def load(self, chunk: ChunkRow) -> list[IndexRow]:
        """Download a chunk, and return its rows. The errors are those of ``download``."""
        return await asyncio.to_thread(chunks.unpack, chunk, await self.download(chunk))

    @asynccontextmanager
    async def new_object(self, topic_id: int) -> AsyncIterator[ObjectRow]:
        """Open an object for the block, which uploads it and stores its chunks.

        Read the records inside the block, so that an erasure knows every object that may hold them.
        """
        if not ownership.may_upload(self._read(applied_configuration), self._read(expect_location)):
            raise UnavailableError(
                "this recovered cluster writes nothing to the former cluster's archive. If that cluster is "
                "gone for good, run `holdfast archive set LOCATION --take-over`; never do that in a rehearsal"
            )
        async with self.writing:
            await self.check_marker()
            op = log_pb2.Op(open_object=log_pb2.OpenObjectOp(topic_id=topic_id))
            number = (await self._steps.commit(encode_op(op))).object_number
            row = self._read(lambda r: archive.read_object(r, number))
            if row is None:
                raise UnavailableError(f"another leader has given up archive object {number}")
            self._arrives_until[row.name] = -math.inf
            # After an error the object stays open, until ``collect`` closes it.
            yield row
            await self._settle(log_pb2.SettleObjectsOp(close=[number]))

    async def upload(self, row: ObjectRow, packed: Sequence[Packed]) -> list[ChunkRow]:
        """Write an object, read it back, and return the rows of its chunks.

        Raises:
            UnavailableError: the store fails, or does not return what it was given.
        """
        data = await asyncio.to_thread(b"".join, [each.data for each in packed])
        await self.write_checked(row.name, data)
        return chunks.place(row.number, packed)

    async def write_checked(self, name: str, data: bytes) -> None:
        """Write an object, and fail unless the store returns the same bytes."""
        bucket = self.bucket()
        self._arrives_until.pop(name, None)
        await bucket.write(name, data)
        self._arrives_until[name] = -math.inf
        try:
            intact = await bucket.read(name) == data
        except MissingObjectError:
            intact = False
        if not intact:
            raise UnavailableError(f"the archive accepted the object {name}, but does not return it intact")

    async def collect(self, at_once: Collection[int] = ()) -> set[int]:
        """Close abandoned objects, and delete the dead ones that no member and no other history can need.

        Args:
            at_once: make only the objects of these topics due, regardless of ``archive.delete_after_ms``.

        Returns:
            The numbers of the dead objects that stay, because their upload may still arrive.

        Raises:
            UnavailableError: the store fails, or a member's log may still refer to an object that is due.
        """
        async with self.writing:
            abandoned = await self._scan(
                lambda r: [o.number for o in archive.unsettled_objects(r) if o.is_open]
            )
            for at in range(0, len(abandoned), MAX_SETTLED):
                await self._settle(log_pb2.SettleObjectsOp(close=abandoned[at : at + MAX_SETTLED]))
            index, dead = await self._scan(_dead_objects)
            arriving = self._still_arriving(dead)
        self._dead_at = dead_at = {o.number: self._dead_at.get(o.number, index) for o in dead}
        now_us = self._bridge.stamp_us()

        def is_due(row: ObjectRow) -> bool:
            # A time far ahead stems from a wrong clock, and must not keep the object.
            return row.topic_id in at_once if at_once else abs(now_us - row.since_us) >= self._delete_after_us

        # No backup needs a failed upload, so its object may go before it is due.
        wanted = [row for row in dead if (is_due(row) or not row.size) and row.number not in arriving]
        if not wanted:
            return arriving
        reached, node_id = await self._slowest_member(max(dead_at[row.number] for row in wanted))
        free = [row for row in wanted if dead_at[row.number] <= reached]
        for at in range(0, len(free), MAX_SETTLED):
            await self._delete(free[at : at + MAX_SETTLED])
        if any(is_due(row) and dead_at[row.number] > reached for row in wanted):
            raise UnavailableError(
                f"broker {node_id} is behind, and would need old objects of the archive after a promotion or "
                f"recovery. They stay until it has caught up, or until `holdfast cluster remove {node_id}`"
            )
        return arriving

    def _still_arriving(self, dead: Sequence[ObjectRow]) -> set[int]:
        """Return the objects whose upload may still arrive. The wait begins when this node first sees one."""
        now, unused = self._clock.monotonic(), [row for row in dead if not row.size]
        self._arrives_until = {
            row.name: self._arrives_until.get(row.name, now + self.late_upload_s) for row in unused
        }
        return {row.number for row in unused if now < self._arrives_until[row.name]}

    async def _slowest_member(self, index: int) -> tuple[int, str]:
        """Wait briefly for all logs to reach ``index``, and return the shortest one's end and member."""
        deadline = self._clock.monotonic() + _CONFIRM_S
        while True:
            behind = [p for p in self._peers() if (p.confirmed_index or 0) < index]
            if not any(peer.connected for peer in behind) or self._clock.monotonic() >= deadline:
                return min(((p.confirmed_index or 0, p.node_id) for p in behind), default=(index, ""))
            await asyncio.sleep(_CONFIRM_POLL_S)

    async def _delete(self, rows: Sequence[ObjectRow]) -> None:
        await self.check_marker()
        for row in rows:
            await self.bucket().delete(row.name)
        await self._settle(log_pb2.SettleObjectsOp(forget=[row.number for row in rows]))
        if not all(row.size for row in rows):
            self._late_until = self._clock.monotonic() + _SWEEP_AGAIN_S

    async def sweep(self) -> list[str]:
        """Delete the objects that have no row, such as late uploads.

        Returns:
            The names of those that stay, because an earlier history may need them.
        """
        bucket = self.bucket()
        configuration, location = self._read(applied_configuration), self._read(expect_location)
        names: list[str] = []
        foreign: list[str] = []
        await self.check_marker()
        for history in ownership.writers(configuration, location):
            found = names if ownership.may_sweep(configuration, location, history) else foreign
            found.extend(await bucket.names(archive.folder_of(history)))
        # An object is opened before it is written. So after the barrier, a missing row is gone for good.
        await self._bridge.barrier(STEP_TIMEOUT_S)
        for name in await self._scan(lambda r: ownership.strays(r, names)):
            await bucket.delete(name)
            logger.info("deleted the archive object %s, to which the log does not refer", name)
        self._swept_at = self._clock.monotonic()
        return await self._scan(lambda r: ownership.strays(r, foreign))

    async def _settle(self, op: log_pb2.SettleObjectsOp) -> None:
        await self._steps.commit(encode_op(log_pb2.Op(settle_objects=op)))

    def _read(self, read: Callable[[Reader], _T]) -> _T:
        with self._store.read() as reader:
            return read(reader)

    async def _scan(self, read: Callable[[Reader], _T]) -> _T:
        """Read many rows without holding up the event loop."""
        return await asyncio.to_thread(self._read, read)


def _dead_objects(r: Reader) -> tuple[int, list[ObjectRow]]:
    """Return the applied index, and the dead objects that no other history can need."""
    configuration, location = applied_configuration(r), expect_location(r)
    dead = (row for row in archive.unsettled_objects(r) if row.is_dead)
    owned = [row for row in dead if ownership.may_delete(configuration, location, row)]
    return journal.read_meta(r).applied_index, owned


async def _read_token(bucket: Bucket, expected: str) -> str:
    """Return the token of a location, or an empty text if it has none."""
    token = ""
    with suppress(MissingObjectError):
        token = ownership.decode_marker(await bucket.read(MARKER))
        # An attempt to set the location that got no answer may have reached the store after the next one.
        if token != expected and ownership.is_same_owner(token, expected):
            token = ownership.decode_marker(await bucket.read(ownership.marker_copy(expected)))
    return token


def _checked_url(given: str) -> str:
    url = given.strip().rstrip("/")
    ownership.check_no_credentials(url)
    if not _LOCATION.match(url) or not url.isprintable() or len(url) > MAX_TEXT:
        problem = f"is an absolute path or a URL such as s3://bucket/folder, of up to {MAX_TEXT:,} characters"
        raise InvalidArgumentError(f"the archive's location {problem}", metadata={"field": "url"})
    return url
