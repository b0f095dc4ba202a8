"""Opens a node's store, writes rows if told to, and shows what it holds.

Run with the source of a release, it is that release's program: ``stored_rows.py FOLDER [VALUE]``. So it uses
only what the first release has, too.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from holdfast.errors import HoldfastError
from holdfast.storage import journal
from holdfast.storage.identity import open_store
from holdfast.storage.port import Table

MIB = 1 << 20


def main(folder: Path, value: bytes) -> None:
    store = open_store(folder, "c", "n1", 64 * MIB, map_size=64 * MIB)
    if value:
        w = store.writer()
        journal.append(w, journal.read_meta(w).last_index + 1, 1, 0, value)
        w.put(Table.OFFSETS, value, value)
        store.commit()
        w = store.writer()
        journal.append(w, journal.read_meta(w).last_index + 1, 1, 0, value * 2)
        w.put(Table.MARKS, value, value)
        store.persist()  # in the write-ahead log alone
    with store.read() as r:
        for table in Table:
            for key, stored in r.scan(table):
                print(table.value, key.hex(), stored.hex())
    sys.stdout.flush()
    os._exit(0)  # as if it were killed


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]), "".join(sys.argv[2:]).encode())
    except HoldfastError as error:
        sys.exit(str(error))
