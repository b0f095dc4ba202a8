"""Turns a request for a merged replay into its responses."""

from __future__ import annotations

from collections import Counter, deque

from msgspec.structs import replace

from holdfast.cluster.delivery.log.cuts import Reached, check_cut, check_offsets
from holdfast.cluster.delivery.log.lookups import Lookups
from holdfast.cluster.delivery.log.merging import MergedLog, Span, interleaving
from holdfast.cluster.delivery.log.reading import PartitionRef, topic_deleted
from holdfast.cluster.delivery.log.slices import Slice
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.group_definition import fits_pattern
from holdfast.common.topic_patterns import is_pattern
from holdfast.errors import LimitExceededError, NoLeaderError, UnknownTopicError
from holdfast.rpc.node.status import invalid
from holdfast.rpc.services.consume.decoding import BatchDecoder, add_records
from holdfast.rpc.services.consume.delivery_wire import Parts, batches_field, replay_response
from holdfast.rpc.services.consume.replay_options import check_options
from holdfast.rpc.services.consume.version_check import VersionCheck
from holdfast.storage import journal, partitions, topics
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2

#: The maximum numbers of topics and patterns that a request names, and the maximum length of each.
MAX_NAMES = 1_000
MAX_PATTERNS = 16
_MAX_NAME_LENGTH = 249


class MergedReading:
    """Holds the state of one merged replay. It reads one message per call, and awaits nothing.

    A *round* reads all partitions up to one log entry. A replay that follows begins another round when the
    last one has ended, so the rounds together are in the order of the log.

    Attributes:
        sent: the records and bytes of each topic in the last message.
        names: the name of each topic that is read, by its id.
    """

    def __init__(
        self,
        request: bus_pb2.ReplayMergedRequest,
        settings: DeliverySettings,
        now_us: int,
        version: VersionCheck,
        *,
        confirmed: bool,
    ) -> None:
        self._request = request
        self._settings = settings
        self._version = version
        self._confirmed = confirmed
        self._names, self._patterns = _sources(request)
        self._window, self.max_bytes, self._decoder = check_options(request, settings, now_us)
        as_batches = self._decoder is None
        self._log = MergedLog(
            self._window.times,
            joins=request.joins and as_batches,
            with_blanks=request.skips_removed and as_batches,
        )
        self._spans: dict[tuple[int, int], Span] = {}
        self._adding: Lookups[PartitionRef, Span] = Lookups()
        self._checks: Lookups[Reached, bool] = Lookups()
        self._end_index = 0
        self._resume = {(each.topic_id, each.partition): each for each in request.resume}
        self._keeps_ends = bool(request.resume) and not (request.follow or request.extend)
        self._begun = False
        #: These offset ranges, one per partition, have not been announced to the client yet.
        self._new: list[Span] = []
        #: This was the cluster's next topic id when the topics were last searched.
        self._next_topic_id = -1
        #: The rest of a step whose decoded records did not fit into one message.
        self._unsent: deque[Slice] = deque()
        self._moved: list[Span] = []
        self.sent: dict[str, tuple[int, int]] = {}
        self.names: dict[int, str] = {}

    @property
    def ended(self) -> bool:
        """Tell whether the whole round has been sent."""
        return self._log.ended and not self._unsent

    def choose(self, reader: Reader) -> list[PartitionRef]:
        """Fix the end of a round, and return its partitions. Pass all of them to ``add``.

        Raises:
            UnknownTopicError: a named topic does not exist, no topic matches, or a topic was deleted.
            InvalidArgumentError: a cut belongs to another history, or ``resume`` does not fit the request.
            LimitExceededError: there are too many partitions.
        """
        request = self._request
        self._version.advance(reader)
        for position in (request.start, request.end):
            if position.HasField("cut"):
                check_cut(reader, position.cut)
        if not self._begun:
            self._check_resume(reader)
        self._end_index = journal.read_meta(reader).applied_index
        if self._keeps_ends:
            refs = [PartitionRef(each.topic, each.topic_id, each.partition) for each in request.resume]
        else:
            found = self._topics_of_round(reader)
            refs = [PartitionRef(row.name, row.id, n) for row in found for n in range(row.partitions)]
        maximum = self._settings.max_partitions_per_group
        if len(refs) > maximum:
            raise LimitExceededError(
                f"the topics have {len(refs)} partitions, and a replay merges at most {maximum}"
            )
        return refs

    def add(self, reader: Reader, refs: list[PartitionRef]) -> None:
        """Find where the next partitions of ``choose`` start and end.

        Raises:
            OffsetOutOfRangeError: retention has removed records behind the start.
            UnknownTopicError: a topic was deleted.
            NoLeaderError: this broker is behind the one that served the replay before.
        """

        def add_one(ref: PartitionRef) -> Span:
            span = self._span(reader, ref)
            self._log.add(reader, [span])
            return span

        for span in self._adding.run(refs, add_one):
            ref = span.ref
            if (ref.topic_id, ref.partition) not in self._spans:
                self._new.append(span)
                self.names[ref.topic_id] = ref.topic
            self._spans[ref.topic_id, ref.partition] = span

    def announcement(self) -> bytes | None:
        """Return the response that names the new partitions of a round, or None if it has none."""
        new, self._new = self._new, []
        if not new:
            return None
        response = bus_pb2.ReplayResponse(missed=0 if self._begun else self._window.missed)
        self._begun = True
        return self._message([], response, {span: span.offset for span in new})

    def next_message(self, reader: Reader, max_bytes: int, rows: int) -> bytes:
        """Read on, and return the next response.

        Raises:
            HoldfastError: as ``MergedLog.step``.
        """
        if not self._unsent:
            slices, self._moved = self._log.step(reader, max_bytes, rows)
            self._unsent.extend(slices)
        records, sizes = Counter[int](), Counter[int]()
        response = bus_pb2.ReplayResponse()
        parts: Parts = []
        offsets: dict[Span, int] = {}
        if self._decoder is None:
            response.order.extend(interleaving(self._unsent))
            while self._unsent:
                item = self._unsent.popleft()
                topic_id = item.row.topic_id
                encoded, size = batches_field(self.names[topic_id], (item,))
                parts += encoded
                records[topic_id] += item.records - item.blanks
                sizes[topic_id] += size
        else:
            offsets = self._decode(self._decoder, response, max_bytes, records, sizes)
        if not self._unsent:
            offsets = {span: span.offset for span in self._moved}
        self.sent = {self.names[topic_id]: (count, sizes[topic_id]) for topic_id, count in records.items()}
        return self._message(parts, response, offsets)

    def _decode(
        self,
        decoder: BatchDecoder,
        response: bus_pb2.ReplayResponse,
        max_bytes: int,
        records: Counter[int],
        sizes: Counter[int],
    ) -> dict[Span, int]:
        """Add as many unsent records to a response as fit, count them, and return the next offsets."""
        offsets = {}
        while self._unsent and max_bytes > 0:
            item = self._unsent.popleft()
            row = item.row
            batch = decoder.decode(item)
            added = add_records(
                response.records.add, self.names[row.topic_id], item, batch, self._window.times, max_bytes
            )
            if added.next_offset <= item.last:
                self._unsent.appendleft(replace(item, first=added.next_offset))
            offsets[self._spans[row.topic_id, row.partition]] = added.next_offset
            max_bytes -= added.bytes
            records[row.topic_id] += added.records
            sizes[row.topic_id] += added.bytes
        return offsets

    def _message(self, parts: Parts, response: bus_pb2.ReplayResponse, offsets: dict[Span, int]) -> bytes:
        response.caught_up, response.unconfirmed = self.ended, not self._confirmed
        response.log_version = self._version.version
        for span, offset in offsets.items():
            ref = span.ref
            response.progress.add(
                topic=ref.topic,
                topic_id=ref.topic_id,
                partition=ref.partition,
                next_offset=offset,
                log_end_offset=span.stop,
            )
        return replay_response(parts, response)

    def _reads(self, topic: str) -> bool:
        return topic in self._names or any(fits_pattern(topic, each) for each in self._patterns)

    def _check_resume(self, reader: Reader) -> None:
        request = self._request
        if len(self._resume) != len(request.resume):
            raise invalid("resume", "a partition is named twice")
        reached = (
            (*key, at.log_end_offset if self._keeps_ends else at.next_offset)
            for key, at in self._resume.items()
        )
        check_offsets(reader, request.history, reached, self._checks)
        # Refuse a resume position in any other topic than the request's names and patterns cover, because the
        # caller's grants were checked only for those.
        for topic_id, name in sorted({(each.topic_id, each.topic) for each in request.resume}):
            if not self._reads(name):
                raise invalid("resume", f"resume is not the progress of this replay: it names topic {name!r}")
            if not self._keeps_ends:
                self._same_topic(reader, topic_id, name)

    def _same_topic(self, reader: Reader, topic_id: int, name: str) -> TopicRow:
        """Return a topic that the replay has read before, unless it was deleted since."""
        topic = topics.read(reader, topic_id)
        if topic is None and not self._confirmed and not self._begun:
            raise _behind()
        if topic is None or topic.name != name:
            raise topic_deleted(PartitionRef(name, topic_id, 0))
        return topic

    def _topics_of_round(self, reader: Reader) -> list[TopicRow]:
        found = [self._same_topic(reader, *each) for each in self.names.items()]
        if (next_id := topics.next_id(reader)) != self._next_topic_id:
            found, self._next_topic_id = self._find_topics(reader), next_id
        return found

    def _find_topics(self, reader: Reader) -> list[TopicRow]:
        if self._patterns:
            found = [row for row in topics.scan(reader) if self._reads(row.name)]
        else:
            found = list(filter(None, (topics.find(reader, name) for name in sorted(self._names))))
        for name in sorted(self._names.difference(row.name for row in found)):
            raise UnknownTopicError(f"there is no topic {name!r}", metadata={"topic": name})
        if not found:
            raise UnknownTopicError(f"no topic matches {', '.join(map(repr, self._patterns))}")
        return found

    def _span(self, reader: Reader, ref: PartitionRef) -> Span:
        key = ref.topic_id, ref.partition
        if self._keeps_ends:
            return self._resumed_span(reader, ref, self._resume[key])
        state = partitions.read_state(reader, *key)
        if state is None:
            raise topic_deleted(ref)
        if (known := self._spans.get(key)) is not None and known.offset == state.next_offset:
            return known
        # End every partition at the same log index, because appends continue while this replay adds
        # partitions.
        stop = partitions.offset_after(reader, *key, state, self._end_index)
        if (end := self._window.stop(reader, ref, state)) is not None:
            stop = min(stop, end)
        if known is not None:
            first = known.offset
        elif key in self._resume:
            first = self._resume[key].next_offset
            self._check_reached(ref, state, first)
        elif self._begun or self._resume:
            first = 0
        else:
            first = min(self._window.first(reader, ref, state), stop)
        return Span(ref, first, max(first, stop))

    def _resumed_span(self, reader: Reader, ref: PartitionRef, at: bus_pb2.PartitionProgress) -> Span:
        if not 0 <= at.next_offset <= at.log_end_offset:
            raise invalid("resume", "resume is not the progress of this replay")
        if at.next_offset < at.log_end_offset:
            self._same_topic(reader, ref.topic_id, ref.topic)
            state = partitions.read_state(reader, ref.topic_id, ref.partition)
            self._check_reached(ref, state, at.log_end_offset)
        return Span(ref, at.next_offset, at.log_end_offset)

    def _check_reached(self, ref: PartitionRef, state: partitions.PartitionState | None, offset: int) -> None:
        if state is None or not 0 <= offset <= state.next_offset:
            if not self._confirmed:
                raise _behind()
            raise invalid("resume", f"resume lies beyond the end of topic {ref.topic!r}")


def _behind() -> NoLeaderError:
    return NoLeaderError("this broker is behind the replay, and no leader answers: retry")


def _sources(request: bus_pb2.ReplayMergedRequest) -> tuple[frozenset[str], list[str]]:
    """Return the names and the patterns of a request, and refuse what only one topic can have."""
    for field, position in (("start", request.start), ("end", request.end)):
        if position.WhichOneof("position") in ("offset", "offsets"):
            raise invalid(field, f"{field} is an offset, which belongs to one topic; use a cut or a time")
    if request.follow and request.HasField("end"):
        raise invalid("end", "a replay of several topics that follows has no end; leave out end or follow")
    patterns = sorted({name for name in request.topics if is_pattern(name)})
    if not 0 < len(request.topics) <= MAX_NAMES or len(patterns) > MAX_PATTERNS:
        raise invalid("topics", f"name 1 to {MAX_NAMES} topics, of which up to {MAX_PATTERNS} are patterns")
    if not all(0 < len(name) <= _MAX_NAME_LENGTH for name in request.topics):
        raise invalid("topics", f"a topic or a pattern has 1 to {_MAX_NAME_LENGTH} characters")
    return frozenset(request.topics).difference(patterns), patterns
