"""Turns a store's totals of waits into readings of the last minutes."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from holdfast.rpc.services.monitoring.readings import Reading
from holdfast.storage.waits import Waits

#: At one sample in ten seconds, reads are judged over a minute, and the rarer large writes over ten minutes.
_READ_SAMPLES, _WRITE_SAMPLES = 7, 61
#: Totals are divided by at least this many seconds or writes, so that a short burst cannot inflate a reading.
_FEW_SECONDS, _FEW_WRITES = 60.0, 10


class _Totals(NamedTuple):
    at: float
    read_s: float
    write_s: float
    writes: int


class DiskWaits:
    """Keeps recent samples of the totals."""

    def __init__(self, waits: Waits) -> None:
        self._waits = waits
        self._samples = deque([self._totals()], maxlen=_WRITE_SAMPLES)

    def sample(self) -> None:
        """Note the present totals."""
        self._samples.append(self._totals())

    def read(self) -> Iterator[Reading]:
        """Yield the mean number of threads that wait for reads, and the mean seconds of a large write."""
        now, oldest = self._totals(), self._samples[0]
        recent = self._samples[max(0, len(self._samples) - _READ_SAMPLES)]
        yield "slow_reads", "", (now.read_s - recent.read_s) / max(now.at - recent.at, _FEW_SECONDS)
        yield (
            "slow_free_list",
            "",
            (now.write_s - oldest.write_s) / max(now.writes - oldest.writes, _FEW_WRITES),
        )

    def _totals(self) -> _Totals:
        waits = self._waits
        return _Totals(waits.clock(), waits.read_s, waits.large_write_s, waits.large_writes)
