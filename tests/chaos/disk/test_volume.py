"""A limited volume charges a flush for its requests or its bytes, and serves flushes in turn."""

import os
import time

import pytest

from holdfast.chaos.disk import Disk, missing
from holdfast.chaos.disk.content import PAGE
from holdfast.chaos.disk.volume import Volume

SCATTERED = range(0, 6_000, 2)


@pytest.mark.parametrize(
    ("pages", "requests"), [([], 0), ([9, 5, 4, 6], 2), (range(64), 1), (range(65), 2), (SCATTERED, 3_000)]
)
def test_neighbouring_pages_share_a_request(pages, requests):
    volume = Volume()
    assert (volume.write(pages, 0), volume.requests) == (0, requests)


def test_the_tighter_limit_sets_the_time_after_a_short_burst():
    assert Volume(3_000, 125e6).write(SCATTERED, 0) == pytest.approx(0.9)
    assert Volume(3_000, 125e6).write(range(3_000), 0) == 0
    assert Volume(3_000, 1_500 * PAGE).write(range(3_000), 0) == pytest.approx(1.9)


def test_a_small_flush_waits_behind_a_large_one_and_idle_time_is_not_saved_up():
    volume = Volume(3_000, 125e6)
    volume.write(SCATTERED, 0)
    assert volume.write([1], 0.5) == pytest.approx(0.4, abs=0.001)
    assert volume.write(SCATTERED, 60) == pytest.approx(0.9)
    assert volume.longest_wait == pytest.approx(0.9)


@pytest.mark.skipif(missing() is not None, reason=f"no volume here: {missing()}")
def test_a_real_flush_waits_for_the_volume(tmp_path):
    with Disk(tmp_path / "n1", tmp_path / "n1.disk") as disk:
        disk.throttle(100, 125e6)
        with (disk.point / "file").open("wb", buffering=0) as file:
            for page in SCATTERED[:40]:
                os.pwrite(file.fileno(), bytes(PAGE), page * PAGE)
            began = time.monotonic()
            os.fsync(file.fileno())
            assert time.monotonic() - began >= 0.29
        assert disk.state()["write_requests"] == 40
