"""Gives a restored cluster an archive of its own, so that it never touches the old cluster's objects."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from pathlib import Path

from msgspec.structs import replace

from holdfast.backup.archived_chunks import ArchivedChunks
from holdfast.cluster.archive.ownership import MARKER, check_no_credentials, encode_marker, new_token
from holdfast.errors import ConfigurationError, FailedPreconditionError
from holdfast.file_stores.targets import Directory, check_outside, open_target
from holdfast.storage import archive, chunks, topics
from holdfast.storage.port import Reader, Store, Writer
from holdfast.v1 import log_pb2

#: This file marks a location that a restore is still filling. A later attempt empties only such a location.
_UNFINISHED = "holdfast-restoring"
_MISTYPED_URL = re.compile(r"[a-z][a-z0-9]+:(?!//)", re.IGNORECASE)
_WRITTEN = re.compile(rf"([0-9a-f]+/\d+/\d+(-[0-9a-f]+)?\.chunks|{re.escape(MARKER)})(\.part)?")


class NewArchive:
    """Fills an empty location with the archived records of a restored state.

    Raises:
        ConfigurationError: the location is a mistyped URL, or is inside the data directory.
        InvalidArgumentError: the location holds credentials.
        FailedPreconditionError: the location holds other files than those of an interrupted restore.
    """

    def __init__(self, place: str | os.PathLike[str], data_dir: Path) -> None:
        check_no_credentials(os.fspath(place))
        if _MISTYPED_URL.match(os.fspath(place)):
            raise ConfigurationError(
                "the archive's location is a directory or a URL such as s3://bucket/folder"
            )
        self._target = target = open_target(place)
        self._url = str(Path(str(target)).resolve()) if isinstance(target, Directory) else os.fspath(place)
        check_outside(self._url, data_dir)
        names = target.names()
        if names and _UNFINISHED not in names:
            raise FailedPreconditionError(
                f"{target} is not empty ({names[0]}); a restored cluster needs a new location for its archive"
            )
        self._leftovers = list(filter(_WRITTEN.fullmatch, names))

    def fill(self, store: Store, source: ArchivedChunks, history: bytes, now_us: int) -> str:
        """Write objects that hold only the state's chunks, and make the state refer to these objects.

        Returns:
            The location, or an empty text if the state is from before the cluster had an archive.
        """
        if archive.read_location(store.writer()) is None:
            return ""
        self._target.write(_UNFINISHED, b"")
        for name in self._leftovers:
            self._target.delete(name)
        _forget_unused(store.writer(), now_us)
        places: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        for chunk in archive.scan_chunks(store.writer()):
            places[chunk.object_number].append((chunk.partition, chunk.base_offset))
        for row in list(archive.scan_objects(store.writer())):
            w = store.writer()
            old = [found for at in places[row.number] if (found := archive.chunk_at(w, row.topic_id, *at))]
            packed = source.of_object(old)
            archive.set_damaged(w, row.number, False)
            for before, after in zip(old, chunks.place(row.number, packed), strict=True):
                archive.drop_chunk(w, before, now_us)
                archive.put_chunk(w, after)
            new = replace(row, history=history, is_open=False, size=row.used)
            archive.write_object(w, new)
            self._target.write(new.name, b"".join(each.data for each in packed))
            store.commit()
        token = new_token(history, now_us)
        self._target.write(MARKER, encode_marker(token))
        archive.write_location(
            store.writer(), log_pb2.ArchiveLocation(url=self._url, marker=token, histories=[history])
        )
        return self._url

    def finish(self) -> None:
        """Protect the location from later restores. Call this before a broker can use the restored data."""
        self._target.delete(_UNFINISHED)


def check_needs_no_archive(r: Reader) -> None:
    """Check that a state can be restored without a location for its archive.

    Raises:
        ConfigurationError: a topic has archived records, or is set to archive them.
    """
    for topic in topics.scan(r):
        if topic.archive_after_ms or archive.totals(r, topic.id).stored:
            raise ConfigurationError(
                f"topic {topic.name!r} uses the archive, and a restored cluster needs an archive of its own; "
                "repeat the restore with --archive and an empty directory or folder of a bucket"
            )


def forget_archive(w: Writer, now_us: int) -> None:
    """Remove the old cluster's location and objects from a state whose topics use no archive."""
    _forget_unused(w, now_us)
    archive.write_location(w, None)


def _forget_unused(w: Writer, now_us: int) -> None:
    """Delete the rows of objects that hold no chunk of an existing topic."""
    for topic_id in {row.topic_id for row in archive.scan_objects(w)}:
        if topics.read(w, topic_id) is None:
            for chunk in list(archive.scan_chunks(w, topic_id)):
                archive.drop_chunk(w, chunk, now_us)
    for row in list(archive.scan_objects(w)):
        if not row.used:
            archive.delete_object(w, row.number)
