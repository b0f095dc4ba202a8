"""The engine's times of its disk leave out the processor and the size of a flush, and show rare stalls."""

from types import SimpleNamespace

import pytest

from holdfast.cluster.ports import Load
from holdfast.cluster.raft.disk_meter import DiskMeter
from holdfast.cluster.raft.settings import MIB


class Machine:
    def __init__(self):
        self.now = self.computed_s = self.starved_s = 0.0
        self.appended_bytes, self.is_scattered = 0, False
        clock = SimpleNamespace(monotonic=lambda: self.now)
        self.meter = DiskMeter(clock, Load(lambda: self.computed_s, lambda: self.starved_s), self, self)

    def spend(self, disk=0.0, computed=0.0, starved=0.0):
        self.now += disk + computed + starved
        self.computed_s += computed
        self.starved_s += starved

    def flush(self, count, size=100, **seconds):
        for _ in range(count):
            self.appended_bytes += size
            self.meter.flush(lambda: self.spend(**seconds))
        return self.after(0)

    def after(self, seconds):
        self.now += seconds
        self.meter.sample(self.now)
        return self.meter.times


@pytest.mark.parametrize(
    ("flush", "counted_s"),
    [
        ({"disk": 0.2}, 0.2),
        ({"disk": 0.002, "starved": 0.3}, 0.002),
        ({"disk": 0.002, "computed": 0.3}, 0.002),
        ({"disk": 0.08, "starved": 0.12, "size": 4 * MIB}, 0.02),
    ],
)
def test_a_flush_counts_with_the_disks_time_for_a_mebibyte(flush, counted_s):
    times = Machine().flush(15, **flush)
    assert (times.flush_s, times.long_commits) == (pytest.approx(counted_s), 0)


def test_a_few_slow_flushes_at_the_start_leave_the_time_unknown():
    assert Machine().flush(7, disk=0.2).flush_s == 0


def test_long_commits_that_the_median_hides_are_counted_for_ten_minutes():
    machine = Machine()
    machine.flush(1, disk=0.7)
    machine.after(300)
    machine.meter.write(lambda: machine.spend(disk=0.3))
    times = machine.flush(14, disk=0.002)
    assert (times.flush_s, times.long_commits, times.longest_commit_s) == pytest.approx((0.002, 2, 0.7))
    times = machine.after(300)
    assert (times.long_commits, times.longest_commit_s) == pytest.approx((1, 0.3))
    assert machine.after(300).long_commits == 0


def test_a_commit_of_scattered_pages_can_be_long_but_is_no_usual_flush():
    machine = Machine()
    machine.flush(15, disk=0.002)
    machine.is_scattered = True
    times = machine.flush(15, disk=0.5)
    assert (times.flush_s, times.long_commits) == (pytest.approx(0.002), 15)


def test_the_flush_time_is_unknown_while_the_broker_lacks_processor_time():
    machine = Machine()
    assert machine.flush(15, disk=0.002).flush_s
    machine.spend(starved=30)
    times = machine.after(0)
    assert (times.flush_s, times.starved_share) == (0, 0.5)
    times = machine.after(60)
    assert (times.flush_s, times.starved_share) == (pytest.approx(0.002), 0)


def test_a_failed_reading_of_the_processor_does_not_count_the_past_again():
    machine = Machine()
    machine.spend(starved=50)
    machine.after(600)
    total, machine.starved_s = machine.starved_s, 0.0
    machine.after(60)
    machine.starved_s = total
    assert machine.after(60).starved_share == 0
