"""Keeps what relays have reported about rows that are late or set aside."""

from __future__ import annotations

from holdfast.cluster.ports import Clock
from holdfast.errors import InvalidArgumentError, LimitExceededError
from holdfast.v1 import monitoring_pb2 as pb

MAX_REPORTS = 1_000
#: A topic keeps at most this many reports, so that its publishers cannot crowd out the reports of other
#: topics.
MAX_PER_TOPIC = 100
#: A relay repeats its reports, so a report older than this is from a relay that has stopped or has nothing
#: left to report.
KEEP_US = 300_000_000
MAX_NAME = 255
_MAX_AGE = 1e11


class OutboxReports:
    """Holds the last report for each table and topic in memory. The lasting copy is the outbox itself."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reports: dict[tuple[str, str], pb.OutboxReport] = {}

    def add(self, table: str, topic: str, rows: int, age: float) -> None:
        """Replace a report. A count of 0 is kept too, because it outdates the reports of other brokers."""
        if max(len(table), len(topic)) > MAX_NAME:
            raise InvalidArgumentError(f"the name of a table or topic has at most {MAX_NAME} characters")
        if not 0 <= age < _MAX_AGE:
            raise InvalidArgumentError(f"the age of a row must be 0 to {_MAX_AGE:g} seconds, not {age}")
        if (table, topic) not in self._reports:
            self._reports = {(each.table, each.topic): each for each in self.recent()}
            topics = [topic for _, topic in self._reports]
            if len(topics) >= MAX_REPORTS or topics.count(topic) >= MAX_PER_TOPIC:
                limits = f"{MAX_REPORTS} reports, and {MAX_PER_TOPIC} for one topic"
                raise LimitExceededError(f"a broker holds at most {limits}; see `holdfast doctor`")
        self._reports[table, topic] = pb.OutboxReport(
            table=table, topic=topic, rows=rows, age_seconds=age, time_us=self._clock.wall_us()
        )

    def recent(self) -> list[pb.OutboxReport]:
        """Return the reports that have not expired. Any thread may call this."""
        since_us = self._clock.wall_us() - KEEP_US
        return [each for each in self._reports.copy().values() if each.time_us > since_us]
