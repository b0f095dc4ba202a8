"""Runs copies of the user's program, and enters what they print into the history."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from holdfast.chaos.drills.clients.history import History, ProgramError, Record
from holdfast.chaos.keeper import Keeper


class Copies:
    """Holds the processes of one command, which are numbered from 0. They write their stderr to ``log``."""

    def __init__(self, command: Sequence[str], history: History, log: Path) -> None:
        self._command, self._history, self._log = command, history, log
        self._processes: list[Process] = []
        self._readers: list[asyncio.Task[None]] = []
        self._stopped: set[int] = set()
        self._keeper = Keeper()

    async def start(self, environment: Mapping[str, str]) -> None:
        """Start one more copy, in a process group of its own."""
        with self._log.open("ab") as log:
            try:
                process = await asyncio.create_subprocess_exec(
                    *self._command,
                    stdin=PIPE,
                    stdout=PIPE,
                    stderr=log,
                    env={**os.environ, **environment},
                    start_new_session=True,
                )
            except OSError as error:
                raise ProgramError(f"could not be started: {error}") from error
        self._readers.append(asyncio.create_task(self._read(len(self._processes), process)))
        self._processes.append(process)
        self._keeper.keep(-each.pid for each in self._processes)

    def give(self, copy: int, record: Record) -> None:
        """Write a record to a copy's input."""
        stdin = self._processes[copy].stdin
        assert stdin is not None
        stdin.write(f"{record.key} {record.value}\n".encode())

    def check(self) -> None:
        """Raise ``ProgramError`` if a copy has broken the contract, or has ended without being asked to."""
        for reader in self._readers:
            if reader.done():
                reader.result()

    async def stop(self, copy: int, patience: float) -> int | None:
        """Send SIGTERM to a copy, and return its exit status, or None if it does not end in time."""
        self._stopped.add(copy)
        with suppress(ProcessLookupError):  # The exit status tells if it has just crashed.
            self._processes[copy].terminate()
        done, _ = await asyncio.wait([self._readers[copy]], timeout=patience)
        return self._processes[copy].returncode if done else None

    async def close(self) -> None:
        """Kill all copies, and the processes that they have started."""
        for process in self._processes:
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies.
                os.killpg(process.pid, signal.SIGKILL)
        self._keeper.keep([])
        for reader in self._readers:
            reader.cancel()
        await asyncio.gather(*self._readers, return_exceptions=True)
        for process in self._processes:
            # A process counts as ended only when its output has been read to the end.
            await process.communicate()

    async def _read(self, copy: int, process: Process) -> None:
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                self._history.hear(copy, line.decode(errors="replace"), time.monotonic())
        except ValueError as error:
            raise ProgramError("printed a line of more than 64 KiB. Send logs to stderr") from error
        status = await process.wait()
        if copy not in self._stopped:
            raise ProgramError(
                f"ended with status {status}. It must retry failed calls, and run until SIGTERM"
            )
