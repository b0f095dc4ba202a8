"""Defines ``holdfast vacuum``, which removes the bytes of erased records from a stopped broker's files."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from holdfast.cli.framework.command import command
from holdfast.cli.framework.options import CONNECTS
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Note, Result
from holdfast.common.portability import require_broker_system
from holdfast.errors import DataDirectoryError, StorageError, StorageFullError
from holdfast.text.sizes import human_bytes


@command()
def vacuum(
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="DIR", help="The data directory of a stopped broker.")
    ],
) -> Result:
    """Rewrite a stopped broker's files without the bytes of erased, compacted and expired records.

    Vacuum one broker after the other. The disk needs space for a copy of the data. An interrupted vacuum
    loses nothing: run it again, or start the broker.
    """
    require_broker_system("a vacuum")
    from holdfast.cli.output.progress import ProgressBar
    from holdfast.cluster.erasure import vacuum as copying
    from holdfast.storage.damage import DamagedRowError
    from holdfast.storage.data_directory import check_tidy, disk_bytes
    from holdfast.storage.identity import open_existing

    CONNECTS.set(True)  # The command calls no broker, but its advice is about the broker's cluster.
    try:
        with open_existing(data_dir) as (store, _, node_id), ProgressBar("vacuum", at_once=True) as bar:
            before = disk_bytes(store.path)
            done = copying.vacuum(store, bar.update)
            after = disk_bytes(store.path)
    except DamagedRowError as damage:
        raise StorageError(
            f"{damage}; nothing was changed. A running broker repairs log entries and index rows from its "
            "peers, and logs `repaired`"
        ) from damage
    except StorageFullError as error:
        raise StorageFullError(
            f"{error.message}; nothing was changed. Free some space, or empty the data directory of a broker "
            "that has peers, which then catches up from them",
            metadata=error.metadata,
        ) from error
    except DataDirectoryError as error:
        if "holder" not in error.metadata:
            raise
        raise DataDirectoryError(
            f"the data directory {data_dir} is in use by process {error.metadata['holder']}; nothing was "
            "changed. Stop that broker before a vacuum"
        ) from error
    check_tidy(data_dir)
    for saved in sorted(data_dir.glob("skipped-entry-*.json")):
        note(f"warning: {saved} may still hold erased records; delete it when you no longer need it")
    facts = {"index": done.index, "erasures": done.erasures, "bytes_before": before, "bytes_after": after}
    return Result(
        {"node_id": node_id, **facts},
        f"vacuumed {node_id} up to log index {done.index}: {human_bytes(before)} to {human_bytes(after)}",
        Note(f"erases and withdrawals that this broker knows of: {done.erasures}"),
        Note("start it, and check `holdfast cluster status` before you stop the next broker"),
    )
