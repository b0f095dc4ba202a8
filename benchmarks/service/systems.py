"""Lists the systems."""

from __future__ import annotations

from pkgutil import resolve_name
from typing import NamedTuple

from benchmarks.service.shop import Shop


class System(NamedTuple):
    """Holds a row's title, its Python package, and the name of its ``Shop``."""

    title: str
    package: str
    shop: str

    def open(self, url: str, broker: str) -> Shop:
        """Import and make the system's shop."""
        return resolve_name(f"benchmarks.service.on_{self.package}:{self.shop}")(url, broker)


SYSTEMS = {
    "tutorial": System("Holdfast, as in the tutorial", "holdfast", "Tutorial"),
    "concurrent": System("Holdfast with `concurrency=8`", "holdfast", "Concurrent"),
    "batched": System("Holdfast with `batch=100`", "holdfast", "Batched"),
    "procrastinate": System("Procrastinate, 8 jobs at a time", "procrastinate", "OnProcrastinate"),
    "pgqueuer": System("PgQueuer, 8 jobs at a time", "pgqueuer", "OnPgQueuer"),
    "celery": System("Celery on Redis, two processes", "celery", "OnCelery"),
}
