"""The bounds of Celery's events and broadcasts."""

import threading
from collections import namedtuple
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from holdfast.errors import RecordTooLargeError, UnavailableError
from holdfast.integrations.celery import broadcasts, events, worker


class Part(namedtuple("Part", "header value")):
    topic = "exchange"

    def header_text(self, name):
        return self.header


def test_an_outage_drops_the_events_beyond_the_limit_and_says_so_once(caplog):
    stuck, ended, sent = threading.Event(), threading.Event(), []

    def publish(some):
        if not stuck.is_set():
            stuck.set()
            ended.wait()
            raise UnavailableError("away")
        sent.extend(some)

    sender = events.EventSender(publish)
    sender.send(("", "", "first"))
    stuck.wait()
    later = [("", "", str(number)) for number in range(events._MAX_WAITING + 5)]
    for event in later:
        sender.send(event)
    ended.set()
    sender.close()
    sender._thread.join()
    assert sent == later[:-5]
    assert caplog.text.count("are unsent") == caplog.text.count("away") == 1


def test_no_part_of_too_large_a_broadcast_is_sent(monkeypatch):
    monkeypatch.setattr(broadcasts, "_PART_BYTES", 1)
    sender = broadcasts.Broadcasts(queues := Mock(), Mock())
    sender.publish("all", "", "x" * broadcasts._MAX_PARTS)
    with pytest.raises(RecordTooLargeError, match="at most 64 MB"):
        sender.publish("all", "", "x" * (broadcasts._MAX_PARTS + 1))
    assert queues.bus.publish.call_count == broadcasts._MAX_PARTS


def test_the_oldest_of_too_many_incomplete_broadcasts_is_dropped(caplog):
    names = range(broadcasts._MAX_INCOMPLETE + 1)
    parts = [Part(f"{name} {number} 2", b"%d," % name) for number in (0, 1) for name in names]
    assert [each.value for each in broadcasts._joined(parts)] == [b"%d," % name * 2 for name in names[1:]]
    assert caplog.text.count("last part has not come") == 1


@pytest.mark.parametrize(("hard", "soft", "longest"), [(None, None, 600), (900, 60, 900), (None, 700, 700)])
def test_a_worker_declares_its_longest_time_limit(monkeypatch, hard, soft, longest):
    monkeypatch.setattr(worker, "Transport", Mock)
    monkeypatch.setattr(worker, "QueueReader", Mock())
    consumer = Mock(controller=Mock(time_limit=600, soft_time_limit=None))
    consumer.app.tasks = {"report": SimpleNamespace(time_limit=hard, soft_time_limit=soft)}
    consumer.connection.transport.queues.dead_letter = "dead"
    worker.WorkerStep(consumer).start(consumer)
    assert consumer.task_consumer.channel.time_limit == longest
