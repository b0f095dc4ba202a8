"""Lists, redrives and discards dead letters for the Groups service, on any node.

Lists are read from this node's own rows. A redrive or a discard is a series of transactions: if the call
ends early, the finished ones stay committed, and there is nothing to clean up.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import Literal

from holdfast.cluster.delivery.dead_letters.redrive import Found, settle_step
from holdfast.cluster.delivery.events import DeadRecord
from holdfast.cluster.names import check_name
from holdfast.cluster.state.dead_letter_view import dead_letter_topics
from holdfast.common.trace_context import sampled_context, trace_id_of
from holdfast.errors import HoldfastError, OverloadedError, RedriveLoopError
from holdfast.rpc.access.audit import AuditEvent
from holdfast.rpc.access.dead_letters import LetterAccess, writing_groups
from holdfast.rpc.access.policy import Need
from holdfast.rpc.access.rules import Free
from holdfast.rpc.node.events import DeadLettersTaken, TracedLetter
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.node.status import invalid
from holdfast.rpc.overload.waiting import Rate
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.service import Service, call
from holdfast.rpc.services.groups.dead_letter_steps import CALL_SECONDS, Scan, Steps, Time, cut
from holdfast.rpc.services.groups.redrive_steps import RedriveSteps
from holdfast.storage.topics import TopicRow
from holdfast.v1 import groups_pb2, records_pb2

#: The default and the maximum rate of a redrive, in records a second.
DEFAULT_RATE = 1_000
MAX_RATE = 100_000
MIN_RATE = 1 / 86_400

#: These limit the records of a step, and the bytes of a step or a page. A single record may be larger.
_REDRIVE_STEP = 100
_DISCARD_STEP = 500
_STEP_BYTES = 1 << 20
_PAGE_RECORDS = 200
_PAGE_BYTES = 256 << 10
#: A dry run shows this many dead letters.
_SAMPLE = 10
#: One broker runs at most this many calls at a time.
_MAX_CALLS = 64


class DeadLetterService(Service):
    """Serves ``ListDeadLetters``, ``RedriveDeadLetters`` and ``DiscardDeadLetters``."""

    def __init__(self, node: Node, time: Time | None = None) -> None:
        super().__init__(node)
        self._auditor, self._egress, self._emit = node.auditor, node.egress, node.logged_events
        self._time = time or Time()
        self._calls = 0

    @call("Groups/ListDeadLetters", Free.SERVICE)
    async def list_letters(
        self, request: groups_pb2.ListDeadLettersRequest, context: Context
    ) -> AsyncIterator[groups_pb2.DeadLetterPage]:
        """Yield pages of the matching dead letters that existed at the call, by partition and offset.

        Raises:
            UnknownTopicError, UnknownPartitionError: nothing to read from.
            InvalidArgumentError: a filter that makes no sense.
            OverloadedError: too many such calls on this node.
        """
        with self._call():
            _, scan, _ = await self._begin(request.topic, request.filter, "consume", reveals=True)
            stream = self._egress.stream(context.peer())
            left = request.limit or (1 << 64)
            async with aclosing(scan.pages(min(_PAGE_RECORDS, left), _PAGE_BYTES)) as pages:
                async for page in pages:
                    if not (found := page[:left]):
                        continue
                    left -= len(found)
                    letters = [to_message(request.topic, each, brief=request.brief) for each in found]
                    message = groups_pb2.DeadLetterPage(letters=letters)
                    await stream.turn()
                    with stream.sending(message.ByteSize()):
                        yield message
                    if not left:
                        return

    @call(
        "Groups/RedriveDeadLetters",
        Free.SERVICE,
        audit=lambda request: AuditEvent(
            "redrive dead letters", f"topic:{request.topic}", {"to": request.to}
        ),
    )
    async def redrive(
        self, request: groups_pb2.RedriveRequest, context: Context, event: AuditEvent
    ) -> AsyncIterator[groups_pb2.RedriveProgress]:
        """Redrive the matching dead letters, yielding progress after each step and ``done`` at the end.

        Raises:
            RedriveLoopError: the target is the dead-letter topic itself.
            UnknownTopicError: no such topic of dead letters, or to redrive to.
            InvalidArgumentError: a filter or a rate that makes no sense.
            OverloadedError: too many such calls on this node.
        """
        rate = request.rate or request.per_second or DEFAULT_RATE
        if not MIN_RATE <= rate <= MAX_RATE:
            field = "rate" if request.rate else "per_second"
            raise invalid(field, f"{rate} records a second; at most {MAX_RATE}, and at least one a day")
        with self._call():
            topic, scan, access = await self._begin(
                request.topic, request.filter, "manage", reveals=bool(request.to)
            )
            await self._check_target(request, topic)
            plan = RedriveSteps(self._node, topic, request, access)
            steps = Steps(self._store, self._bridge, topic, plan.build, self._time, self._auditor, event)
            progress = plan.progress
            left = request.limit or (1 << 64)
            # A slow redrive takes small steps, so that its records do not come in bursts.
            size = 0 if request.dry_run else max(1, min(_REDRIVE_STEP, int(rate) // 10))
            spacing = Rate()
            async with aclosing(scan.pages(_REDRIVE_STEP, _STEP_BYTES, size)) as pages:
                async for page in pages:
                    chosen = await plan.choose(page, left)
                    waiting = len(chosen)
                    if request.dry_run:
                        left -= len(chosen)
                        _show(progress, topic.name, [each for each in chosen if access.shows(each.letter)])
                        if _note_scan(progress, scan, left):
                            yield progress
                    for step in () if request.dry_run else cut(chosen, plan.max_records, _STEP_BYTES):
                        admitted = await plan.admit(step)
                        await self._time.sleep(spacing.take(len(admitted) / rate, self._time.now()))
                        taken = await steps.take(admitted, plan.recheck)
                        left -= taken.records
                        progress.redriven += taken.records
                        if taken.error is not None:
                            plan.refuse(taken.refused, taken.error)
                        self._emit_taken(topic.name, "redriven", taken.found)
                        waiting -= len(step)
                        _note_scan(progress, scan, left, waiting)
                        yield progress
                    if left <= 0:
                        break
            _note_scan(progress, scan, 0)
            progress.done = True
            yield progress

    @call(
        "Groups/DiscardDeadLetters",
        Free.SERVICE,
        audit=lambda request: AuditEvent("discard dead letters", f"topic:{request.topic}"),
    )
    async def discard(
        self, request: groups_pb2.DiscardRequest, context: Context, event: AuditEvent
    ) -> AsyncIterator[groups_pb2.DiscardProgress]:
        """Discard the matching dead letters, yielding progress after each step and ``done`` at the end.

        Raises:
            UnknownTopicError, InvalidArgumentError, OverloadedError: as ``list_letters``.
        """
        with self._call():
            topic, scan, access = await self._begin(request.topic, request.filter, "manage", reveals=False)
            steps = Steps(
                self._store,
                self._bridge,
                topic,
                lambda step: (settle_step(topic, step), []),
                self._time,
                self._auditor,
                event,
            )
            progress = groups_pb2.DiscardProgress()
            # In a dead-letter topic, a record that was published directly counts as waiting, so it needs a
            # way off the list. In an ordinary topic, "discarded" would suggest that no group gets it.
            takes_all = await self._is_dead_letter_topic(topic.name)
            left = request.limit or (1 << 64)
            async with aclosing(scan.pages(_DISCARD_STEP, _STEP_BYTES)) as pages:
                async for page in pages:
                    chosen = [each for each in page if takes_all or each.letter.death.group][:left]
                    if not (chosen or request.dry_run):
                        continue
                    progress.matched += len(chosen)
                    if request.dry_run:
                        left -= len(chosen)
                        _show(progress, topic.name, [each for each in chosen if access.shows(each.letter)])
                    else:
                        taken = await steps.take(chosen)
                        if taken.error is not None:
                            raise taken.error
                        left -= taken.records
                        progress.discarded += taken.records
                        self._emit_taken(topic.name, "discarded", taken.found)
                    if _note_scan(progress, scan, left) or not request.dry_run:
                        yield progress
                    if left <= 0:
                        break
            _note_scan(progress, scan, 0)
            progress.done = True
            yield progress

    # -- parts ------------------------------------------------------------------

    @contextmanager
    def _call(self) -> Iterator[None]:
        if self._calls >= _MAX_CALLS:
            raise OverloadedError(f"{self._calls} calls for dead letters on this broker; retry")
        self._calls += 1
        try:
            yield
        finally:
            self._calls -= 1

    async def _begin(
        self,
        name: str,
        wanted: groups_pb2.DeadLetterFilter,
        action: Literal["consume", "manage"],
        *,
        reveals: bool,
    ) -> tuple[TopicRow, Scan, LetterAccess]:
        check_name(name, what="topic", field="topic")
        # The list must hold everything that was acknowledged so far, whichever broker is asked.
        await self._bridge.barrier(CALL_SECONDS)
        access = LetterAccess(self._policy, self._store, name)
        await access.demand(action, wanted.group)
        topic = await self._topics.find(name, CALL_SECONDS)
        with self._store.read() as reader:
            return (
                topic,
                Scan(self._store, self._bridge, reader, topic, wanted, access, reveals=reveals),
                access,
            )

    async def _is_dead_letter_topic(self, name: str) -> bool:
        with self._store.read() as reader:
            is_known = name in dead_letter_topics(reader, ())
        return is_known or bool(await writing_groups(self._store, name))

    async def _check_target(self, request: groups_pb2.RedriveRequest, topic: TopicRow) -> None:
        if not request.to:
            return
        await self._policy.demand((Need("publish", "topic", request.to),))
        if request.to == topic.name:
            raise RedriveLoopError(
                f"{request.to!r} is the topic the dead letters are in; redrive to another one",
                metadata={"field": "to", "topic": request.to},
            )
        if self._topics.cached(request.to) is None:
            try:
                await self._topics.find(request.to, CALL_SECONDS)
            except HoldfastError as error:
                error.metadata["field"] = "to"
                raise

    def _emit_taken(self, topic: str, how: Literal["redriven", "discarded"], taken: Sequence[Found]) -> None:
        if self._emit is not None and taken:
            traced = [each for found in taken if (each := _traced(found)) is not None]
            origins = tuple([_origin(found) for found in taken if found.letter.death.group])
            self._emit(DeadLettersTaken(topic, how, len(taken), tuple(traced), origins))


def to_message(topic: str, found: Found, *, brief: bool = False) -> groups_pb2.DeadLetter:
    """Convert a dead letter to its wire message; ``brief`` leaves out the key and the value."""
    letter = found.letter
    death, record = letter.death, letter.record
    return groups_pb2.DeadLetter(
        topic=topic,
        partition=found.partition,
        offset=found.offset,
        group=death.group,
        origin_topic=death.topic,
        origin_partition=death.partition,
        origin_offset=death.offset,
        origin_append_us=death.append_time_us,
        attempts=death.attempts,
        errors=[groups_pb2.AttemptError(time_us=at, error=text) for at, text in death.errors],
        traceback=death.traceback,
        first_failed_us=death.first_failed_us,
        dead_us=found.dead_us,
        redrives=letter.redrives,
        replay=death.replay,
        record=records_pb2.Record(
            key=b"" if brief else record.key,
            value=b"" if brief else record.value,
            timestamp_us=record.timestamp_us,
            headers=[records_pb2.Header(name=name, value=value) for name, value in record.headers],
        ),
    )


def _origin(found: Found) -> tuple[str, DeadRecord]:
    death, trace_id = found.letter.death, trace_id_of(found.letter.record.headers)
    return death.group, DeadRecord(None, death.topic, death.partition, death.offset, death.attempts, trace_id)


def _traced(found: Found) -> TracedLetter | None:
    letter = found.letter
    context = sampled_context(letter.record.headers)
    if context is None:
        return None
    death = letter.death
    origin = death.topic, death.partition, death.offset
    return TracedLetter(context, found.partition, found.offset, death.group, origin, letter.redrives)


def _note_scan(
    progress: groups_pb2.RedriveProgress | groups_pb2.DiscardProgress, scan: Scan, left: int, waiting: int = 0
) -> bool:
    """Write into ``progress`` how far a scan is, and tell whether anything is left to examine.

    Args:
        left: the call's limit allows this many more letters.
        waiting: this many letters are chosen already, and wait for their step.
    """
    progress.scan.until_us, progress.scan.unexamined = scan.until_us, min(scan.unexamined + waiting, left)
    return progress.scan.unexamined > 0


def _show(
    progress: groups_pb2.RedriveProgress | groups_pb2.DiscardProgress, topic: str, chosen: Sequence[Found]
) -> None:
    """Add dead letters to the sample of a dry run until it is full."""
    room = _SAMPLE - len(progress.sample)
    progress.sample.extend([to_message(topic, found, brief=True) for found in chosen[:room]])
