"""Runs a worker that answers requests on a real broker."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from holdfast import connect_sync
from tests.support.waiting import eventually_sync


@contextmanager
def answering(endpoint, topic, handler):
    """Create a topic, and let the handler reply to its requests until the block ends."""
    with connect_sync(endpoint) as bus, ThreadPoolExecutor(1) as thread:
        bus.create_topic(topic)
        bus.subscriber(topic, group="answers", reply=True)(handler)
        running = thread.submit(bus.run, signals=False)
        try:
            eventually_sync(lambda: f"replies:{topic}" in [each.name for each in bus.topics()])
            yield
        finally:
            bus.stop()
        running.result()
