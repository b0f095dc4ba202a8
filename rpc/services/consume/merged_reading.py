"""Turns a request for a merged replay into its responses."""

from __future__ import annotations

from collections import Counter, deque

from msgspec.structs import replace

from holdfast.cluster.cuts import check_cut
from holdfast.cluster.delivery.log.merging import MergedLog, Span
from holdfast.cluster.delivery.log.reading import PartitionRef, Slice, topic_deleted
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.group_definition import fits_pattern
from holdfast.errors import LimitExceededError, NoLeaderError, UnknownTopicError
from holdfast.rpc.node.status import invalid
from holdfast.rpc.services.consume.decoding import BatchDecoder, add_records
from holdfast.rpc.services.consume.delivery_wire import Parts, batches_field, replay_response
from holdfast.rpc.services.consume.replay_options import check_options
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

    Attributes:
        sent: the records and bytes of each topic in the last message.
        names: the name of each topic that is read, by its id.
    """

    def __init__(
        self,
        request: bus_pb2.ReplayMergedRequest,
        settings: DeliverySettings,
        now_us: int,
        *,
        confirmed: bool,
    ) -> None:
        self._request = request
        self._settings = settings
        self._confirmed = confirmed
        self._names, self._patterns = _sources(request)
        self._window, self.max_bytes, self._decoder = check_options(request, settings, now_us)
        self._log = MergedLog(self._window.times)
        self._spans: dict[tuple[int, int], Span] = {}
        self._end_index = 0
        #: The rest of a step whose decoded records did not fit into one message.
        self._unsent: deque[Slice] = deque()
        self._moved: list[Span] = []
        self.sent: dict[str, tuple[int, int]] = {}
        self.names: dict[int, str] = {}

    @property
    def ended(self) -> bool:
        """Tell whether everything has been sent."""
        return self._log.ended and not self._unsent

    def choose(self, reader: Reader) -> list[PartitionRef]:
        """Fix the end of the replay, and return its partitions. Pass all of them to ``add``.

        Raises:
            UnknownTopicError: a named topic does not exist, or no topic matches.
            InvalidArgumentError: a cut belongs to another history, or ``resume`` does not fit the request.
            LimitExceededError: there are too many partitions.
        """
        request = self._request
        for position in (request.start, request.end):
            if position.HasField("cut"):
                check_cut(reader, position.cut)
        self._end_index = journal.read_meta(reader).applied_index
        if request.resume:
            refs = [PartitionRef(each.topic, each.topic_id, each.partition) for each in request.resume]
        else:
            found = self._find_topics(reader)
            refs = [PartitionRef(row.name, row.id, n) for row in found for n in range(row.partitions)]
        maximum = self._settings.max_partitions_per_group
        if len(refs) > maximum:
            raise LimitExceededError(
                f"the topics have {len(refs)} partitions, and a replay merges at most {maximum}"
            )
        if len({(ref.topic_id, ref.partition) for ref in refs}) != len(refs):
            raise invalid("resume", "a partition is named twice")
        return refs

    def add(self, reader: Reader, refs: list[PartitionRef]) -> None:
        """Find where the next partitions of ``choose`` start and end.

        Raises:
            OffsetOutOfRangeError: retention has removed records behind the start.
            UnknownTopicError: a topic was deleted.
            NoLeaderError: this broker is behind the one that served the replay before.
        """
        if self._request.resume:
            resumed = self._request.resume[len(self._spans) : len(self._spans) + len(refs)]
            spans = [self._resumed_span(reader, *each) for each in zip(refs, resumed, strict=True)]
        else:
            spans = [self._span(reader, ref) for ref in refs]
        self._log.add(reader, spans)
        self._spans.update(((span.ref.topic_id, span.ref.partition), span) for span in spans)
        self.names.update((ref.topic_id, ref.topic) for ref in refs)

    def first_message(self) -> bytes:
        """Return the response that names the span of every partition."""
        return self._message(
            [],
            bus_pb2.ReplayResponse(missed=self._window.missed),
            {span: span.offset for span in self._spans.values()},
        )

    def next_message(self, reader: Reader, max_bytes: int) -> bytes:
        """Read on, and return the next response.

        Raises:
            HoldfastError: as ``MergedLog.step``.
        """
        if not self._unsent:
            slices, self._moved = self._log.step(reader, max_bytes, self._settings.max_rows_per_read)
            self._unsent.extend(slices)
        records, sizes = Counter[int](), Counter[int]()
        response = bus_pb2.ReplayResponse()
        parts: Parts = []
        offsets: dict[Span, int] = {}
        if self._decoder is None:
            while self._unsent:
                item = self._unsent.popleft()
                topic_id = item.row.topic_id
                encoded, size = batches_field(self.names[topic_id], (item,))
                parts += encoded
                records[topic_id] += item.records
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
        state = partitions.read_state(reader, ref.topic_id, ref.partition)
        if state is None:
            raise topic_deleted(ref)
        # The log goes on while partitions are added, and all of them must end at the same entry.
        stop = partitions.offset_after(reader, ref.topic_id, ref.partition, state, self._end_index)
        if (end := self._window.stop(reader, ref, state)) is not None:
            stop = min(stop, end)
        return Span(ref, min(self._window.first(reader, ref, state), stop), stop)

    def _resumed_span(self, reader: Reader, ref: PartitionRef, at: bus_pb2.PartitionProgress) -> Span:
        # The caller's grants were checked for the request's names and patterns only.
        if not self._reads(ref.topic) or not 0 <= at.next_offset <= at.log_end_offset:
            raise invalid("resume", "resume is not the progress of this replay")
        span = Span(ref, at.next_offset, at.log_end_offset)
        if span.offset == span.stop:
            return span
        topic = topics.read(reader, ref.topic_id)
        state = partitions.read_state(reader, ref.topic_id, ref.partition)
        if not self._confirmed and (state is None or state.next_offset < span.stop):
            raise NoLeaderError("this broker is behind the replay, and no leader answers: retry")
        if topic is None or topic.name != ref.topic:
            raise topic_deleted(ref)
        if state is None or state.next_offset < span.stop:
            raise invalid("resume", f"resume lies beyond the end of topic {ref.topic!r}")
        return span


def _sources(request: bus_pb2.ReplayMergedRequest) -> tuple[frozenset[str], list[str]]:
    """Return the names and the patterns of a request, and refuse what only one topic can have."""
    for field, position in (("start", request.start), ("end", request.end)):
        if position.WhichOneof("position") in ("offset", "offsets"):
            raise invalid(field, f"{field} is an offset, which belongs to one topic; use a cut or a time")
    patterns = sorted({name for name in request.topics if "*" in name or "?" in name})
    if not 0 < len(request.topics) <= MAX_NAMES or len(patterns) > MAX_PATTERNS:
        raise invalid("topics", f"name 1 to {MAX_NAMES} topics, of which up to {MAX_PATTERNS} are patterns")
    if not all(0 < len(name) <= _MAX_NAME_LENGTH for name in request.topics):
        raise invalid("topics", f"a topic or a pattern has 1 to {_MAX_NAME_LENGTH} characters")
    return frozenset(request.topics).difference(patterns), patterns
