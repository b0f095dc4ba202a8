"""Logs failed calls: what happened, and what becomes of the record.

Each line has its record as fields, and is written in the context of the call: tracing then knows its span.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Iterable, Sequence
from functools import partial

from holdfast.client.handlers.classify import Outcome, Verdict, describe, explicit
from holdfast.client.handlers.job import Decision, Job, Settle, Why
from holdfast.client.handlers.subscriber import Options
from holdfast.client.handlers.unknown_types import UnknownTypes
from holdfast.client.handlers.verdicts import Policy
from holdfast.client.model.handler_errors import CommitFailed, RecordTaken
from holdfast.client.model.times import Duration, seconds_of
from holdfast.client.model.types import Record
from holdfast.text.places import format_place
from holdfast.text.plain_text import plain


class FailureLog:
    """Logs the failures of the handler called ``name``."""

    def __init__(
        self, log: logging.Logger, name: str, options: Options, policy: Policy, unknown: UnknownTypes
    ) -> None:
        self._log = log
        self._name = name
        self._options = options
        self._policy = policy
        self._unknown = unknown

    def warn(self, text: str, records: Sequence[Record], call: Job | None) -> None:
        """Log a warning of the runner's core, in the context of ``call``."""
        self._say(logging.WARNING, call, records, "%s", text)

    def halved(self, job: Job, error: BaseException) -> None:
        """Log that a batch failed and is retried in halves."""
        text = (
            "a batch of %d records, %s, failed, and is retried in halves until the failing "
            "record is found: %s"
        )
        timeout = job.options(self._options).timeout
        why = f"not done within {timeout:g} s" if job.why is Why.TIMEOUT else describe(error)
        self._say(logging.WARNING, job, _records(job), text, len(job.batch), job.place, why)

    def unfit(self, call: Job, job: Job, error: BaseException, decisions: Iterable[Decision]) -> None:
        """Log that a record's value does not decode into the handler's type.

        Args:
            call: the first job of the record's batch.
        """
        verdict = _verdict(job, decisions)
        fate = self._fate(job.record, verdict)
        if job.record.key and not job.record.value:
            fate += ", unless the group skips it as a deletion"
        if tags := self._unknown.describe(job.record):
            text = '%s has no handler for %s, and %s; on_unknown_type="skip" skips such records'
            self._say(logging.WARNING, call, [job.record], text, job.place, tags, fate)
            return
        text = "%s does not parse, and %s: %s"
        self._say(logging.WARNING, call, [job.record], text, job.place, fate, error)

    def failed(
        self, job: Job, error: BaseException, decisions: Sequence[Decision], apart: Container[Job] = ()
    ) -> None:
        """Log the exception of a call and the outcome of its record.

        Args:
            apart: the batch's records that were left out of the call.
        """
        place = job.place
        # A batch is represented by its first record that the broker has not taken back.
        told = [(each.record, _verdict(each, decisions)) for each in job.batch if each not in apart]
        ours = [each for each in told if each[1] is not None]
        record, verdict = ours[0] if ours else (job.record, None)
        info = partial(self._say, logging.INFO, job, [each[0] for each in ours or told])
        warn = partial(self._say, logging.WARNING, job, [each[0] for each in ours or told])
        if verdict is None:
            info("%s was taken away meanwhile: what became of it here does not count", place)
            return
        fate = self._fate(record, verdict)
        if isinstance(error, CommitFailed):
            warn("the transaction of %s failed; it %s: %s", place, fate, error)
        elif isinstance(error, RecordTaken):
            info("%s is settled, or another member's: nothing was committed: %s", place, error)
        elif verdict.outcome is Outcome.ACK:
            warn("%s failed", place, traceback=error)  # The core logs the loss of an at-most-once record.
        elif explicit(error) is not None:
            info("%s %s, as the handler asked: %s", place, fate, verdict.error)
        elif job.why is Why.STOPPED:
            info("%s was not done within the grace, and %s", place, fate)
        elif job.why is Why.TIMEOUT and isinstance(error, asyncio.CancelledError):
            warn("%s was not done within %g s, and %s", place, job.options(self._options).timeout, fate)
        else:
            say = info if verdict.outcome is Outcome.RELEASE else warn
            say("%s failed, and %s", place, fate, traceback=error)

    def ended_late(self, job: Job) -> None:
        """Log that an abandoned call has ended."""
        text = "the call for %s, which was abandoned, has ended: its slot is free again"
        self._say(logging.WARNING, job, _records(job), text, job.place)

    def _say(
        self,
        level: int,
        call: Job | None,
        records: Sequence[Record],
        text: str,
        *facts: object,
        traceback: BaseException | None = None,
    ) -> None:
        """Log a line about records, in the context of ``call`` if that call has begun."""
        if not self._log.isEnabledFor(level):
            return
        name = self._name if call is None or call.handler is None else call.handler.name
        line = partial(
            self._log.log,
            level,
            f"%s: {text}",
            name,
            *(_one_line(fact) for fact in facts),
            exc_info=traceback,
            extra=self._fields(name, records),
        )
        if call is None or call.within is None:
            line()
        else:
            call.within.run(line)

    def _fields(self, name: str, records: Sequence[Record]) -> dict[str, object]:
        """Return the structured log fields: the details of the first record, and the places of all."""
        fields: dict[str, object] = {"handler": name, "group": self._options.group}
        if records:
            first = records[0]
            fields.update(
                topic=first.topic, partition=first.partition, offset=first.offset, attempt=first.attempt
            )
        if len(records) > 1:
            fields["records"] = [format_place(each.topic, each.partition, each.offset) for each in records]
        return fields

    def _fate(self, record: Record, verdict: Verdict | None) -> str:
        """Describe a record's outcome, in words that follow "it"."""
        policy = self._policy
        outcome = Outcome.RELEASE if verdict is None else verdict.outcome
        delay = None if verdict is None else verdict.delay
        if outcome is Outcome.REJECT:
            return f"goes to {policy.dead_letter}"
        if outcome is Outcome.PARK:
            return f"is set aside {_until(delay, self._options.group, record)}"
        if outcome is Outcome.RELEASE:
            return "is given back, with no attempt charged"
        attempt = f"attempt {record.attempt}" + (f" of {policy.attempts}" if policy.attempts else "")
        if policy.attempts and record.attempt >= policy.attempts:
            return f"goes to {policy.dead_letter} ({attempt})"
        when = "after the group's delay" if delay is None else f"in {delay:g} s"
        return f"is retried {when} ({attempt})"


def _until(delay: Duration | None, group: str, record: Record) -> str:
    if delay is not None:
        return f"for {seconds_of(delay, 'delay'):g} s"
    place = f"-t {record.topic} -p {record.partition} -o {record.offset}"
    return f"until `holdfast group restore {group} {place}`"


def _verdict(job: Job, decisions: Iterable[Decision]) -> Verdict | None:
    """Find the verdict for a job's record among the decisions; None if there is none."""
    told = [d.verdict for d in decisions if isinstance(d, Settle) and d.record is job.record]
    return told[0] if told else None


def _records(job: Job) -> list[Record]:
    return [each.record for each in job.batch]


def _one_line(fact: object) -> object:
    """Make a text or an error one printable line: it may hold newlines and terminal control codes."""
    if isinstance(fact, str | BaseException):
        text = str(fact)
        return text if text.isprintable() else plain(" ".join(text.split()))
    return fact
