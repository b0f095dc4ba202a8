"""Looks at the cluster as an operator's browser and Prometheus do."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, IncompleteRead
from urllib.parse import urlsplit

from holdfast.chaos.drills.procedure import STALL_SECONDS, cluster_environment
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import UnavailableError

#: A tab of the console fetches its page again this long after each answer.
_REFRESH_SECONDS = 5.0
_SCRAPE_SECONDS = 15.0


class Observers:
    """Fetches the console's pages and the brokers' metrics.

    Args:
        console: the console's host and port.
        metrics: the host and port of each broker's metrics.
    """

    def __init__(self, scene: Scene, console: str, metrics: Mapping[str, str]) -> None:
        self._scene, self._console, self._metrics = scene, console, metrics

    async def page(self, path: str) -> str:
        """Return a page of the console, which may be one that reports an outage of the cluster."""
        status, text = await asyncio.to_thread(_get, self._console, path)
        is_well = status == HTTPStatus.OK or status > HTTPStatus.INTERNAL_SERVER_ERROR
        self._scene.require(is_well, "console-answers", f"{path} has the status {status}")
        return text

    async def scrape(self, node: str) -> str:
        """Return a broker's metrics."""
        return (await asyncio.to_thread(_get, self._metrics[node], "/metrics"))[1]

    async def keep_open(self, tabs: Sequence[str]) -> None:
        """Refresh these pages and scrape all brokers, until the task is cancelled."""
        await asyncio.gather(*map(self._refresh, tabs), *map(self._keep_scraping, self._metrics))

    async def _refresh(self, path: str) -> None:
        while True:
            await self.page(path)
            await asyncio.sleep(_REFRESH_SECONDS)

    async def _keep_scraping(self, node: str) -> None:
        while True:
            next_at = time.monotonic() + _SCRAPE_SECONDS
            with suppress(ConnectionError, IncompleteRead):  # The drill kills a broker.
                await self.scrape(node)
            await asyncio.sleep(next_at - time.monotonic())


@asynccontextmanager
async def observing(scene: Scene, metrics: Mapping[str, str]) -> AsyncIterator[Observers]:
    """Run a console on a free port of the loopback interface for a block.

    Raises:
        UnavailableError: the console has not started.
    """
    programs = Programs(scene, "holdfast.cli", ["console"], cluster_environment(scene))
    try:
        console = await programs.run("console", "--listen", "127.0.0.1:0", "--json")
        assert console.stdout is not None
        if not (line := await console.stdout.readline()):
            raise UnavailableError(f"the console has not started; KEEP=1 keeps {programs.log_name}")
        yield Observers(scene, urlsplit(json.loads(line)["url"]).netloc, metrics)
    finally:
        await programs.end()


def _get(address: str, path: str) -> tuple[int, str]:
    with closing(HTTPConnection(address, timeout=STALL_SECONDS)) as connection:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
