"""Makes a data directory as a commit writes it, and packs it for tests: ``keep_data.py COMMIT FILE.tar.xz``.

Every release has to open it, see ``tests/integration/test_kept_data.py``. The broker is killed in the end, so
that its write-ahead log holds what a start has to take from there.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster

RECORDS = 100
SETTLED = 40


def main(commit: str, archive: Path) -> None:
    """Let a broker of ``commit`` write a topic, records and a group's position."""
    env = released.environment(released.source(commit))
    with tempfile.TemporaryDirectory() as folder:
        with LocalCluster(Path(folder), size=1, settings=env, cluster_id="kept") as cluster:
            broker = cluster.brokers["n1"]

            def holdfast(*arguments: str, stdin: str = "") -> None:
                subprocess.run(
                    [sys.executable, "-m", "holdfast.cli", *arguments, "--endpoint", broker.client_address],
                    env=os.environ | env,
                    cwd=folder,
                    input=stdin,
                    text=True,
                    check=True,
                )

            holdfast("topic", "create", "orders", "--partitions", "2", "--retention", "none")
            rows = "".join(f'{{"key": "k{n % 7}", "value": "order {n}"}}\n' for n in range(RECORDS))
            holdfast("publish", "orders", "--format", "ndjson", "--key", "key", "-", stdin=rows)
            holdfast("consume", "orders", "--group", "billing", "--limit", str(SETTLED))
            broker.kill()
        # An unpacked directory is a copy. With this file it would pass for the copy of a running broker.
        (broker.data_dir / "LOCK").unlink(missing_ok=True)
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(broker.data_dir, arcname=".")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
