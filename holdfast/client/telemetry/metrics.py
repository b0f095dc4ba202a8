"""Defines the metrics of a client, named by OpenTelemetry's conventions for messaging.

Publishes are measured by batch and counters are read when they are exported, so that a record costs next to
nothing. Calls of handlers are measured one by one: that is some microseconds each.
"""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.metrics import CallbackOptions, Meter, MeterProvider, Observation

#: OpenTelemetry's conventions recommend these bucket boundaries.
_SECONDS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10]

_Attributes = dict[str, str | int]
#: A counter has at most this many series. Further ones share an overflow series, as in the SDK.
_MOST = 2_000
_OTHERS: frozenset[tuple[str, str | int]] = frozenset({("otel.metric.overflow", True)})
#: An outbox's metric disappears if no relay has read the table for this long, so that an alert can fire.
_OUTBOX_SECONDS = 120


class _Counter:
    """Counts locally and reports at each export, because one increment in the SDK costs a whole publish."""

    def __init__(self, meter: Meter, name: str, description: str, unit: str = "{message}") -> None:
        self._counts: dict[frozenset[tuple[str, str | int]], int] = {}
        self._lock = threading.Lock()
        meter.create_observable_counter(name, [self._observe], unit, description)

    def add(self, amount: int, attributes: _Attributes) -> None:
        key = frozenset(attributes.items())
        with self._lock:
            if key not in self._counts and len(self._counts) >= _MOST:
                key = _OTHERS
            self._counts[key] = self._counts.get(key, 0) + amount

    def _observe(self, _: CallbackOptions) -> list[Observation]:
        from opentelemetry.metrics import Observation  # noqa: PLC0415  (a lazy import)

        with self._lock:
            return [Observation(count, dict(key)) for key, count in self._counts.items()]


class ClientMetrics:
    """Holds the instruments of a client."""

    def __init__(self, meter: Meter) -> None:
        self._operations = meter.create_histogram(
            "messaging.client.operation.duration",
            "s",
            "Time from publishing the first record of a batch until the batch is acknowledged",
            explicit_bucket_boundaries_advisory=_SECONDS,
        )
        self._sent = _Counter(
            meter, "messaging.client.sent.messages", "Records sent to brokers, including failed ones"
        )
        self._consumed = _Counter(
            meter,
            "messaging.client.consumed.messages",
            "Records that this client received as a member of a group",
        )
        self._processed = meter.create_histogram(
            "messaging.process.duration",
            "s",
            "Duration of handler calls",
            explicit_bucket_boundaries_advisory=_SECONDS,
        )
        self._fallbacks = _Counter(
            meter,
            "holdfast.zone.fallbacks",
            "Times that a replay or a table began to read from another broker, because none of the client's "
            "zone answered",
            "{call}",
        )
        self._reloads = _Counter(
            meter, "holdfast.table.reloads", "Times that a table had to reload its topic", "{reload}"
        )
        self._topic_waits = _Counter(
            meter,
            "holdfast.handler.topic_waits",
            "Minutes, rounded up, that handlers waited for missing topics",
            "{wait}",
        )
        self._abandoned = _Counter(
            meter,
            "holdfast.member.abandoned",
            "Members that left because the program no longer read from them",
            "{member}",
        )
        self._renewal_waits = _Counter(
            meter,
            "holdfast.client.renewal_waits",
            "Times that a client waited for an expired token or certificate to be renewed",
            "{wait}",
        )
        self._wake_reconnects = _Counter(
            meter,
            "holdfast.client.wake_reconnects",
            "Connections found dead after the process was suspended",
            "{connection}",
        )
        self._database_waits = _Counter(
            meter,
            "holdfast.database.long_waits",
            "Periods of 30 seconds in which a statement on an outbox or a handler's pruning did not end",
            "{wait}",
        )
        self._outboxes: dict[tuple[str, str], tuple[float, float]] = {}
        meter.create_observable_gauge(
            "holdfast.outbox.oldest_row",
            [self._observe_outboxes],
            "s",
            "Age of the oldest unpublished row of an outbox, or 0; absent while no relay reads the table",
        )

    def outbox_read(self, table: str, database: str, age: float) -> None:
        """Note the age of the oldest row of an outbox."""
        self._outboxes[table, database] = age, time.monotonic() + _OUTBOX_SECONDS

    def outbox_unread(self, table: str, database: str) -> None:
        """Drop the age of an outbox's oldest row, which a hanging relay no longer knows."""
        self._outboxes.pop((table, database), None)

    def _observe_outboxes(self, _: CallbackOptions) -> list[Observation]:
        from opentelemetry.metrics import Observation  # noqa: PLC0415  (a lazy import)

        now = time.monotonic()
        return [
            Observation(age, {"table": table, "database": database})
            for (table, database), (age, until) in self._outboxes.copy().items()
            if until > now
        ]

    def waited_for_topic(self, topic: str, group: str) -> None:
        """Count that a handler begins another minute of waiting for a topic."""
        about = {"messaging.destination.name": topic, "messaging.consumer.group.name": group}
        self._topic_waits.add(1, {"messaging.system": "holdfast", **about})

    def waited_for_database(self, about: _Attributes) -> None:
        """Count that a relay or a pruning has waited for another period."""
        self._database_waits.add(1, about)

    def member_abandoned(self, group: str) -> None:
        """Count that a member leaves because nobody reads from it."""
        self._abandoned.add(1, {"messaging.system": "holdfast", "messaging.consumer.group.name": group})

    def waited_for_renewal(self) -> None:
        """Count that a client begins to wait for new credentials."""
        self._renewal_waits.add(1, {"messaging.system": "holdfast"})

    def reconnected_after_sleep(self, server: str) -> None:
        """Count that a client replaces a connection that was dropped while its process slept."""
        self._wake_reconnects.add(1, {"messaging.system": "holdfast", **server_attributes(server)})

    def near_broker_missed(self, zone: str) -> None:
        """Count that a replay or a table reads from a broker which is not known to be in its zone."""
        self._fallbacks.add(1, {"messaging.system": "holdfast", "cloud.availability_zone": zone})

    def table_reloaded(self, topic: str) -> None:
        """Count that a table is loaded again."""
        self._reloads.add(1, {"messaging.system": "holdfast", "messaging.destination.name": topic})

    def published(
        self, topic: str, server: str, seconds: float, records: int, error: BaseException | None
    ) -> None:
        """Count records that were published together.

        Args:
            server: the broker's address, or an empty string if the records were never sent.
        """
        about = _about("send", topic, server)
        if error is not None:
            about["error.type"] = type(error).__qualname__
        self._operations.record(seconds, about)
        if server:
            self._sent.add(records, about)

    def received(self, topic: str, group: str, server: str, records: int) -> None:
        """Count records that a member of a group was sent."""
        about = _about("receive", topic, server)
        about["messaging.consumer.group.name"] = group
        self._consumed.add(records, about)

    def processed(self, topic: str, group: str, seconds: float, error: BaseException | None) -> None:
        """Measure a call of a handler."""
        about = _about("process", topic, "")
        about["messaging.consumer.group.name"] = group
        if error is not None:
            about["error.type"] = type(error).__qualname__
        self._processed.record(seconds, about)


#: All clients of this process share these instruments.
_made: tuple[MeterProvider, ClientMetrics] | None = None


def client_metrics() -> ClientMetrics | None:
    """Make the instruments, or None if the program has set up no meter provider, or one that does nothing."""
    from opentelemetry import metrics  # noqa: PLC0415  (only when a client is opened)

    global _made  # noqa: PLW0603  (instruments live as long as their provider)
    provider = metrics.get_meter_provider()
    # OpenTelemetry's placeholder provider has no public class, so it is recognised by name.
    if isinstance(provider, metrics.NoOpMeterProvider) or type(provider).__name__ == "_ProxyMeterProvider":
        return None
    if _made is None or _made[0] is not provider:
        _made = provider, ClientMetrics(provider.get_meter("holdfast"))
    return _made[1]


def _about(operation: str, topic: str, server: str) -> _Attributes:
    about: _Attributes = {
        "messaging.system": "holdfast",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }
    return about | server_attributes(server) if server else about


def server_attributes(address: str) -> _Attributes:
    """Return OpenTelemetry's server attributes for a broker at host:port."""
    host, _, port = address.rpartition(":")
    if not port.isdecimal():
        return {"server.address": address}
    return {"server.address": host.strip("[]"), "server.port": int(port)}
