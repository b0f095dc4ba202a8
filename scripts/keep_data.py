"""Makes a data directory as a commit writes it, and packs it for tests: ``keep_data.py COMMIT FILE.tar.xz``.

Every release has to open it, see ``tests/upgrades/e2e/test_kept_data.py``. The broker is killed in the end,
so that its write-ahead log holds what a start has to take from there.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.s3.servers import FileServer
from holdfast.file_stores.targets import open_target

RECORDS = 100
SETTLED = 40
#: From format 13 on, the log entry of this record is stored in three pieces.
LARGE = "0123456" * 20_000
SCHEMA = {"type": "object", "required": ["key", "value"]}
_PATIENCE_S = 120
#: A group's members are stored with the name of their host, which must not reach the repository.
_COMMAND = """
import runpy, socket
socket.gethostname = lambda: "kept"
runpy.run_module("holdfast.cli", run_name="__main__")
"""


def main(commit: str, archive: Path) -> None:
    """Let a broker of ``commit`` (0.5 or later) write records, a group, a schema and an archive."""
    env = released.environment(released.source(commit))
    with tempfile.TemporaryDirectory() as folder:
        # The data names the archive's location, and a bucket's name is the same on every machine.
        with (
            FileServer(Path(folder, "s3"), 0) as store,
            LocalCluster(
                Path(folder), size=1, settings=env | store.environment, cluster_id="kept"
            ) as cluster,
        ):
            broker = cluster.brokers["n1"]

            def holdfast(*arguments: str, stdin: str = "") -> str:
                return subprocess.check_output(
                    [sys.executable, "-c", _COMMAND, *arguments, "--endpoint", broker.client_address],
                    env=os.environ | env,
                    cwd=folder,
                    input=stdin,
                    text=True,
                )

            holdfast("topic", "create", "large", "--retention", "none")
            holdfast("publish", "large", "-", stdin=LARGE)
            holdfast("topic", "create", "orders", "--partitions", "2", "--retention", "none")
            rows = "".join(f'{{"key": "k{n % 7}", "value": "order {n}"}}\n' for n in range(RECORDS))
            holdfast("publish", "orders", "--format", "ndjson", "--key", "key", "-", stdin=rows)
            holdfast("consume", "orders", "--group", "billing", "--limit", str(SETTLED))
            holdfast("archive", "set", store.url)
            holdfast("topic", "create", "old", "--retention", "none", "--archive-after", "1s")
            Path(folder, "schema.json").write_text(json.dumps(SCHEMA))
            holdfast("schema", "set", "old", "schema.json")
            holdfast("publish", "old", "--format", "ndjson", "--key", "key", "-", stdin=rows)
            deadline = time.monotonic() + _PATIENCE_S
            while json.loads(holdfast("archive", "status", "--json"))["topics"][0]["records"] < RECORDS:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the records were not archived within {_PATIENCE_S} s")
                time.sleep(3)
            broker.kill()
            os.environ.update(store.environment)
            bucket, copy = open_target(store.url), open_target(broker.data_dir / "archive")
            for name in bucket.names():
                copy.write(name, bucket.read(name))
        # An unpacked directory is a copy. With this file it would pass for the copy of a running broker.
        (broker.data_dir / "LOCK").unlink(missing_ok=True)
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(archive, "w:xz") as tar:
            tar.add(broker.data_dir, arcname=".")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
