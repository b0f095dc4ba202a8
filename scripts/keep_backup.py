"""Lets a release take a small backup, and packs it for tests: ``keep_backup.py COMMIT FILE.tar.xz``.

Every later release has to restore it, see ``tests/backup/e2e/test_kept_backups.py``. Release 0.1 had no
backups, so the one of level 1 comes from release 0.2, with release 0.1 as the ``--founder``.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster

_WRITER = Path(__file__).parent / "writers" / "backup.py"


def keep(commit: str, archive: Path, founder: str) -> None:
    """Let ``commit`` back up a cluster that a broker of ``founder`` has started."""
    tree = released.source(commit)
    with tempfile.TemporaryDirectory() as folder:
        kept = Path(folder, "kept")
        cluster = LocalCluster(Path(folder, "cluster"), size=1, cluster_id="kept")
        broker = cluster.brokers["n1"]
        broker.release = released.source(founder)
        with cluster:
            if founder != commit:
                broker.kill()
                broker.release = tree
                cluster.start()
            subprocess.run(
                [sys.executable, _WRITER, broker.client_address, kept],
                env=os.environ | released.environment(tree),
                check=True,
            )
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(kept, arcname=".", filter=_without_owner)


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("archive", type=Path)
    parser.add_argument("--founder", help="an earlier commit, whose feature level the cluster keeps")
    given = parser.parse_args()
    keep(given.commit, given.archive, given.founder or given.commit)
