"""Measures the processor time of a snapshot on both ends: ``python -m benchmarks snapshots``.

This process fills a synthetic store, with one batch of 100-byte records in each log entry. It then
exports the store and imports it into another one, in a broker's chunks but without a network. The files are
in the page cache. Each figure is the median of the rounds, for a GiB of the stream.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from benchmarks.options import Option, parse_options
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.storage import journal, partitions, references, snapshot
from holdfast.storage.identity import open_store
from holdfast.storage.port import Store

_GIB = 1 << 30
_RECORD_BYTES = 100
#: About this many bytes of a log entry describe its batch.
_ENVELOPE_BYTES = 80


def fill(store: Store, entries: int, records: int) -> None:
    """Store the rows of so many applied log entries, each with one batch of ``records`` records."""
    command = bytes(_ENVELOPE_BYTES + records * _RECORD_BYTES)
    state = partitions.create(store.writer(), 1, 0)
    last = journal.FIRST_BASE_INDEX + entries
    for index in range(journal.FIRST_BASE_INDEX + 1, last + 1):
        if index == last:
            store.commit()  # A busy broker's newest rows are in the overlay, which makes reads slower.
        w = store.writer()
        journal.append(w, index, 1, journal.EntryKind.COMMAND, command)
        references.add(w, index, 1, len(command), len(command))
        state = partitions.append_batch(
            w,
            1,
            0,
            state,
            log_index=index,
            position=journal.ROW_HEADER,
            length=len(command),
            count=records,
            append_time_us=index,
            min_ts=index,
            max_ts=index,
            batch_hash=partitions.check_of(command),
            appended_at=index,
        )
    journal.set_applied(store.writer(), last)
    store.persist()


def transfer(source: Store, target: Store) -> tuple[float, float]:
    """Replace the target's content. Return the processor seconds for a GiB, of the export and the import."""
    began = time.thread_time()
    with source.read(whole_rows=True) as r:
        pieces = list(snapshot.export(r, chunk_bytes=EngineSettings().snapshot_chunk_bytes))
    exported = time.thread_time()
    importer = snapshot.Importer(target)
    for piece in pieces:
        importer.feed(piece)
    importer.install()
    size = sum(map(len, pieces)) / _GIB
    return (exported - began) / size, (time.thread_time() - exported) / size


OPTIONS = (
    Option("--records", 200_000, quick=500, help="records in each store"),
    Option("--sizes", [1, 2500], type=int, nargs="+", help="records in a batch"),
    Option("--rounds", 5, quick=1, help="snapshots of each store"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and print the cost of both ends for each size of batches."""
    options = parse_options(__doc__, OPTIONS, arguments)
    for size in options.sizes:
        with (
            TemporaryDirectory() as folder,
            closing(open_store(Path(folder, "n1"), "benchmark", "n1", 64 * _GIB)) as source,
            closing(open_store(Path(folder, "n2"), "benchmark", "n2", 64 * _GIB)) as target,
        ):
            fill(source, max(options.records // size, 1), size)
            sent, received = zip(*(transfer(source, target) for _ in range(options.rounds)), strict=True)
        print(
            f"batches of {size:>5,}: processor seconds for a GiB: "
            f"export {median(sent):.1f}, import {median(received):.1f}"
        )


if __name__ == "__main__":
    main()
