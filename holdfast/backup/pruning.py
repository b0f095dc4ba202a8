"""Removes the old points of a backup, and the files that only those points need.

The *base* is the newest point with tables from which all times that are kept can be restored. Earlier points
go. A file of earlier log entries stays while the tables of a kept point refer to one of its entries, because
those entries hold the records.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from holdfast.backup_format.catalog import Catalog, Point, Segment, objects_of
from holdfast.backup_format.segments import read_tables
from holdfast.errors import StorageError
from holdfast.file_stores.layout import LOG_NAME, OBJECT_NAME
from holdfast.file_stores.port import Target
from holdfast.storage import snapshot


@dataclass(frozen=True, slots=True)
class Pruned:
    """Holds what pruning has removed, or would remove.

    Attributes:
        points, files, bytes: the backup points, the files that only they need, and those files' size.
        from_us: the earliest time that can still be restored, in microseconds since the Unix epoch.
        wants_tables: the newest tables are older than half of the kept time. Pruning cannot pass them, so
            the next backup should be a full one.
    """

    points: int
    files: int
    bytes: int
    from_us: int
    wants_tables: bool


def prune(target: Target, keep_us: int, *, dry_run: bool = False) -> Pruned:
    """Remove what no restore to the last ``keep_us`` before the newest point needs.

    The time counts back from the newest point and not from the present, so that neither a wrong clock nor
    backups that have stopped cost any history.

    Raises:
        FailedPreconditionError: a backup into the directory is running.
        StorageError: there is no backup, it is damaged, or the target refuses to delete.
    """
    # Check that a backup exists before taking the lock, because the lock creates the directory.
    Catalog.existing(target, recent=True)
    with target.writing():
        catalog = Catalog.existing(target)
        if lost := [*catalog.damaged, *(file.name for file in catalog.missing())]:
            raise _not_whole(target, f"{lost[0]} is damaged or missing")
        catalog.newest()  # This raises if no point can be restored.
        with_tables = [point for point in catalog.points if catalog.has_tables(point)]
        newest_us = catalog.points[-1].time_us
        old_enough = [point for point in with_tables if point.entry_time_us <= newest_us - keep_us]
        base = old_enough[-1] if old_enough else with_tables[0]
        old = [point for point in catalog.points if point.index < base.index]
        kept = catalog.points[len(old) :]

        tables = {file.name for point in old for file in point.tables}
        tables -= {file.name for point in kept for file in point.tables}
        unneeded = tables | _unneeded_log(catalog, base, kept) | _unneeded_objects(catalog, base)
        sizes = {file.name: file.bytes for point in catalog.points for file in (*point.tables, *point.log)}
        sizes |= {name: int(found[2]) for name in unneeded if (found := OBJECT_NAME.match(name))}
        if not dry_run:
            _remove(catalog, old, base, unneeded)
        return Pruned(
            points=len(old),
            files=len(unneeded),
            bytes=sum(sizes.get(name, 0) for name in unneeded),
            from_us=base.entry_time_us,
            wants_tables=newest_us - with_tables[-1].time_us > keep_us // 2,
        )


def _unneeded_log(catalog: Catalog, base: Point, kept: list[Point]) -> set[str]:
    """Return the files that end at or before the base and that no kept tables refer to.

    Files are judged by their names, so those that an interrupted pruning has left are found again.
    """
    spans = {
        name: (int(found[1]), int(found[2])) for name in catalog.names if (found := LOG_NAME.match(name))
    }
    # The last file always stays, because the next backup checks it against the log and continues after it.
    end = max((last for _, last in spans.values()), default=0)
    unneeded = {name for name, (_, last) in spans.items() if last <= base.index and last < end}
    segments = catalog.log()
    for point in kept:
        if not point.tables or not (unneeded or point is base):
            continue
        indexes = list(snapshot.referenced(read_tables(catalog.target, point.tables)))
        if point is base and (absent := _first_absent(indexes, segments)) is not None:
            raise _not_whole(catalog.target, f"backup point {base.index} lacks log entry {absent}")
        unneeded = {name for name in unneeded if not _holds_any(indexes, *spans[name])}
    return unneeded


def _unneeded_objects(catalog: Catalog, base: Point) -> set[str]:
    """Return the files of the archive objects that had lost their last chunk at the base."""
    if problem := catalog.missing_object(base):
        raise _not_whole(catalog.target, problem)
    unused = catalog.objects.keys() - objects_of(base)
    return {catalog.objects[number] for number in unused if number < base.next_object}


def _holds_any(indexes: list[int], first: int, last: int) -> bool:
    position = bisect_left(indexes, first)
    return position < len(indexes) and indexes[position] <= last


def _first_absent(indexes: Iterable[int], segments: Iterable[Segment]) -> int | None:
    """Return the first of the ascending log indexes that lies outside all of the ordered files."""
    remaining = iter(segments)
    segment = next(remaining, None)
    for index in indexes:
        while segment is not None and segment.last < index:
            segment = next(remaining, None)
        if segment is None or index < segment.first:
            return index
    return None


def _remove(catalog: Catalog, old: list[Point], base: Point, unneeded: set[str]) -> None:
    """Change the target in an order that leaves a whole backup after every step."""
    if old:
        inherited = {segment.name: segment for point in (*old, base) for segment in point.log}
        catalog.put(msgspec.structs.replace(base, log=tuple(inherited.values())))
    for point in old:
        catalog.remove(point)
    for point in list(catalog.points):
        log = tuple(segment for segment in point.log if segment.name not in unneeded)
        if log != point.log:
            catalog.put(msgspec.structs.replace(point, log=log))
    for name in sorted(unneeded):
        catalog.target.delete(name)


def _not_whole(target: Target, problem: str) -> StorageError:
    return StorageError(
        f"nothing was pruned, because the backup at {target} is damaged or incomplete: {problem}. Run "
        f"`holdfast backup {target} --full`, then `holdfast backup verify {target}`"
    )
