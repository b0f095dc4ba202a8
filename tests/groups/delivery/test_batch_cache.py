"""The caches of decoded batches keep to their limits, whatever passes through them."""

import tracemalloc

import pytest

from holdfast.cluster.delivery.log.batch_cache import BatchCache
from holdfast.cluster.routing import source
from tests.support.routing_kit import Routed, record


def kept_bytes(work):
    """Return how much of the memory that a function has allocated is still in use."""
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def test_batches_of_one_small_record_stay_within_the_limit():
    log, limit = Routed("t"), 100_000
    cache = BatchCache(limit)
    for _ in range(400):
        log.publish("t", record(b"small"))

    def read():
        for offset in range(400):
            cache.at(log.w, 1, 0, offset)

    assert kept_bytes(read) < limit


@pytest.mark.parametrize("joined", [1, 20])
def test_the_cache_of_routes_stays_within_its_limit_too(joined, monkeypatch):
    log, limit, sources = Routed("t"), 100_000, source.Sources()
    monkeypatch.setattr(source, "_CACHE_BYTES", limit)
    for _ in range(400):
        log.publish("t", record(b"small"))

    def read():
        for offset in range(0, 400, joined):
            sources.batch(log.w, "t", sources.head(log.w, (1, 0), offset), joined)
            sources.begin()

    assert kept_bytes(read) < limit


def test_compacted_topics_that_come_and_go_do_not_pile_up():
    log, cache = Routed("t"), BatchCache()
    log.publish("t", record(b"stays"))
    cache.follow((1, 0), 7)
    cached = cache.at(log.w, 1, 0, 0)

    def churn():
        for topic_id in range(2, 20_000):
            cache.follow((topic_id, 0), 9)

    assert kept_bytes(churn) < 500_000
    cache.follow((1, 0), 7)
    assert cache.cached(1, 0, 0) is cached
    cache.follow((1, 0), 8)
    assert cache.cached(1, 0, 0) is None
