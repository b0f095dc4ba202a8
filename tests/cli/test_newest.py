"""The newest records, of whichever partition."""

from __future__ import annotations

from holdfast import Record
from holdfast.cli.actions.newest import Newest


def record(partition: int, offset: int, appended: int) -> Record:
    return Record("t", partition, offset, None, b"", 0, appended)


def test_the_newest_records_of_all_partitions_come_before_later_ones() -> None:
    written: list[Record] = []
    newest = Newest(3, written.append)
    partitions = [[record(0, n, 10 * n) for n in range(5)], [record(1, n, 10 * n + 5) for n in range(4)]]
    for partition in partitions:
        for each in partition:
            newest.take(each)
    assert written == []
    newest.caught_up()
    assert [(each.partition, each.offset) for each in written] == [(0, 3), (1, 3), (0, 4)]
    newest.take(record(1, 4, 45))
    newest.caught_up()
    assert [(each.partition, each.offset) for each in written[3:]] == [(1, 4)]
