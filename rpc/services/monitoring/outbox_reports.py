"""Keeps what relays have reported about the rows that they set aside."""

from __future__ import annotations

from holdfast.cluster.ports import Clock
from holdfast.errors import InvalidArgumentError, LimitExceededError
from holdfast.v1 import monitoring_pb2 as pb

MAX_REPORTS = 1_000
#: The publishers of one topic must not crowd out the reports of all others.
MAX_PER_TOPIC = 100
#: A relay repeats its reports, so an older report belongs to a relay that has stopped or has nothing to say.
KEEP_US = 300_000_000
_MAX_NAME = 255


class OutboxReports:
    """Holds the last report for each table and topic in memory. The lasting copy is the outbox itself."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reports: dict[tuple[str, str], pb.OutboxReport] = {}

    def add(self, table: str, topic: str, rows: int) -> None:
        """Replace a report. A count of 0 is kept too, because it outdates the reports of other brokers."""
        if max(len(table), len(topic)) > _MAX_NAME:
            raise InvalidArgumentError(f"the name of a table or topic has at most {_MAX_NAME} characters")
        if (table, topic) not in self._reports:
            topics = [each.topic for each in self.recent()]
            if len(topics) >= MAX_REPORTS or topics.count(topic) >= MAX_PER_TOPIC:
                limits = f"{MAX_REPORTS} reports, and {MAX_PER_TOPIC} for one topic"
                raise LimitExceededError(f"a broker holds at most {limits}; see `holdfast doctor`")
        report = pb.OutboxReport(table=table, topic=topic, rows=rows, time_us=self._clock.wall_us())
        self._reports[table, topic] = report

    def recent(self) -> list[pb.OutboxReport]:
        """Forget the expired reports, and return the others."""
        since_us = self._clock.wall_us() - KEEP_US
        self._reports = {key: each for key, each in self._reports.items() if each.time_us > since_us}
        return list(self._reports.values())
