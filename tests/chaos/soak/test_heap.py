"""The heap in use shows what a process keeps, and neither its freed memory nor its garbage."""

import ctypes

import pytest

from holdfast.chaos.soak.heap import measure
from holdfast.rpc.process.malloc import MMAP_BYTES

pytestmark = pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallinfo2"), reason="glibc counts the heap")


def test_freed_memory_between_kept_objects_does_not_count():
    before = measure()
    pieces = [bytearray(10_000) for _ in range(2_000)]
    del pieces[::2]
    assert measure().used - before.used == pytest.approx(10e6, rel=0.2)


def test_an_object_that_malloc_maps_separately_counts():
    before = measure()
    large = bytes(4 * MMAP_BYTES)
    assert measure().used - before.used == pytest.approx(len(large), rel=0.2)


def test_small_objects_count_until_they_are_garbage():
    before = measure()
    cycle = [object() for _ in range(100_000)]
    cycle.append(cycle)
    assert measure().blocks - before.blocks == pytest.approx(100_000, rel=0.1)
    del cycle
    assert measure().blocks - before.blocks < 10_000
