"""Derives the figures of the drill ``bad-night`` from its phases and the steps of the brokers' loops."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from holdfast.chaos.drills.night.loop_times import Step, Usage, usage


class Phase(NamedTuple):
    """Holds a part of the drill. Its times are those of the monotonic clock.

    Attributes:
        leaders: the brokers that led when the phase began and when it ended.
        records: the records on which the phase's command has acted.
    """

    began: float
    ended: float
    leaders: tuple[str, str]
    records: int = 0


class Figures:
    """Computes what the leaders' loops have spent in each phase."""

    def __init__(self, phases: Mapping[str, Phase], steps: Mapping[str, Sequence[Step]]) -> None:
        self._phases = phases
        self._usages: dict[str, list[Usage]] = {
            name: [usage(steps[node], phase.began, phase.ended) for node in phase.leaders]
            for name, phase in phases.items()
        }

    def seconds(self, phase: str) -> float:
        """Return the processor seconds of the broker that led at the end of a phase."""
        return self._usages[phase][-1].seconds

    def longest_step(self, phase: str) -> float:
        """Return the longest step of a broker that led in a phase."""
        return max(each.longest_step for each in self._usages[phase])

    def share(self, phase: str) -> float:
        """Return the share of a phase's time in which the leader's loop was computing."""
        return self.seconds(phase) / (self._phases[phase].ended - self._phases[phase].began)

    def per_record(self, phase: str) -> float:
        """Return the leader's processor seconds for each record of a phase."""
        return self.seconds(phase) / self._phases[phase].records

    def table(self) -> Iterator[str]:
        """Yield a heading, and a line for each phase."""
        yield f"{'phase':<16}{'wall s':>8}{'loop s':>8}{'longest step s':>16}  leaders"
        for name, phase in self._phases.items():
            wall = phase.ended - phase.began
            times = f"{wall:>8.1f}{self.seconds(name):>8.2f}{self.longest_step(name):>16.3f}"
            yield f"{name:<16}{times}  {', '.join(dict.fromkeys(phase.leaders))}"
