"""Client programs of a drill: processes beside the brokers, to be killed, frozen and started again."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Mapping, Sequence
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.keeper import Keeper

_LAUNCHER = Path(__file__).resolve().parents[1] / "fleet" / "launcher.py"


class Programs:
    """Processes of one module, by name; those that die by themselves are started again.

    Args:
        release: the tree from which the module imports the client. Its own name is then its first argument.

    Attributes:
        log_name: where all of them write what they have to say.
        environment: additional variables of the processes that start from now on.
        died: (name, process id, exit status) of those.
    """

    def __init__(
        self,
        scene: Scene,
        module: str,
        arguments: Sequence[str],
        environment: Mapping[str, str] | None = None,
        *,
        release: Path | None = None,
    ) -> None:
        self.environment = {**(environment or {}), **(released.environment(release) if release else {})}
        self.log_name = str(scene.directory / f"{module.rpartition('.')[2]}.log")
        self.died: list[tuple[str, int, int]] = []
        self._scene = scene
        self._command = [sys.executable, str(_LAUNCHER) if release else "-m", module, *arguments]
        self._keeper = Keeper()
        self._running: dict[str, Process] = {}
        self._watchers: dict[str, asyncio.Task[None]] = {}
        self._log = open(self.log_name, "ab")  # noqa: SIM115  (closed by ``end``)

    async def start(self, name: str, *arguments: str) -> None:
        """Start one that does not run."""
        process = await self._start(name, arguments, pipe=False)
        self._watchers[name] = asyncio.ensure_future(self._restart(name, arguments, process))

    async def run(self, name: str, *arguments: str) -> Process:
        """Start one that comes to an end by itself; its input is to be written, and its output to be read."""
        return await self._start(name, arguments, pipe=True)

    def pid(self, name: str) -> int:
        """Of the present process of this name."""
        return self._running[name].pid

    async def kill(self, name: str) -> None:
        """SIGKILL, and wait for the end."""
        await self._end(name, signal.SIGKILL)

    async def stop(self, name: str) -> int:
        """SIGTERM, and wait for the end; its exit status."""
        return await self._end(name, signal.SIGTERM)

    def freeze(self, name: str) -> None:
        """SIGSTOP: it stands still, its connections stay open."""
        self._running[name].send_signal(signal.SIGSTOP)

    def thaw(self, name: str) -> None:
        """SIGCONT."""
        self._running[name].send_signal(signal.SIGCONT)

    async def end(self) -> None:
        """End all of them."""
        for watcher in self._watchers.values():
            watcher.cancel()
        for process in self._running.values():
            if process.returncode is None:
                process.kill()
            await process.wait()
        self._keeper.close()
        self._log.close()

    async def _start(self, name: str, arguments: Sequence[str], *, pipe: bool) -> Process:
        process = await asyncio.create_subprocess_exec(
            *self._command,
            *arguments,
            stdin=PIPE if pipe else None,
            stdout=PIPE if pipe else self._log,
            stderr=self._log,
            env=os.environ | self.environment,
            start_new_session=True,
        )
        self._running[name] = process
        self._keeper.keep([each.pid for each in self._running.values() if each.returncode is None])
        return process

    async def _end(self, name: str, number: signal.Signals) -> int:
        watcher = self._watchers.pop(name, None)
        if watcher is not None:
            watcher.cancel()
        process = self._running[name]
        if process.returncode is None:
            process.send_signal(number)
        return await process.wait()

    async def _restart(self, name: str, arguments: Sequence[str], process: Process) -> None:
        status = await process.wait()
        self.died.append((name, process.pid, status))
        self._scene.say(f"{name} ended with status {status}; it is started again")
        await self.start(name, *arguments)
