"""Lets a release fill an outbox and an inbox, and dumps their tables for tests: ``keep_tables.py COMMIT``.

Every later release has to open them, see ``tests/upgrades/e2e/test_kept_tables.py``.
"""

from __future__ import annotations

import argparse
import os
import sqlite3
import subprocess
import sys
import tempfile
import tomllib
from contextlib import closing
from pathlib import Path

from holdfast.chaos import postgres, released

_WRITER = Path(__file__).parent / "writers" / "tables.py"
_KEPT = Path(__file__).parents[1] / "tests" / "golden" / "tables"
#: These lines of ``pg_dump`` hold no data, and not every version of PostgreSQL accepts them.
_SESSION_LINES = ("--", "\\", "SET ", "SELECT pg_catalog.set_config")


def keep(commit: str, maker: str) -> None:
    """Write ``RELEASE-MAKER-sqlite.sql`` and ``RELEASE-MAKER-postgres.sql``."""
    tree = released.source(commit)
    release = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["version"].rpartition(".")[0]

    def fill(kind: str, address: str) -> None:
        command = [sys.executable, str(_WRITER), maker, kind, address]
        subprocess.run(command, env=os.environ | released.environment(tree), check=True)

    def save(kind: str, lines: list[str]) -> None:
        _KEPT.mkdir(exist_ok=True)
        (_KEPT / f"{release}-{maker}-{kind}.sql").write_text("\n".join(lines) + "\n")

    with tempfile.TemporaryDirectory() as folder:
        fill("sqlite", f"{folder}/db")
        with closing(sqlite3.connect(f"{folder}/db")) as database:
            save("sqlite", list(database.iterdump()))
    with postgres.Postgres() as server:
        fill("postgres", server.dsn)
        dump = subprocess.check_output(
            [f"{postgres.find()}/pg_dump", "--inserts", "--no-owner", "--no-privileges", server.dsn],
            text=True,
        )
        save("postgres", [line for line in dump.splitlines() if line and not line.startswith(_SESSION_LINES)])


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument(
        "--maker", choices=["create", "sqlalchemy", "django"], default="create", help="what makes the tables"
    )
    given = parser.parse_args()
    keep(given.commit, given.maker)
