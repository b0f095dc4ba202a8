"""Reads the options of the drill ``bad-night`` from variables of the environment."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from holdfast.chaos.drills.variables import read_number

#: One group may have 909,000 retries, or a few less beside those of the drill's other groups.
_MOST_RECORDS = 900_000
#: The metrics show 1,000 partitions, which must include those of all the drill's groups.
_MOST_PARTITIONS = 400
#: This is the highest ``max_retrying``.
MAX_RETRYING = 16_384
#: Keys spread unevenly, so the average partition must stay well below ``MAX_RETRYING``.
_MOST_OF_PARTITION = 15_000


class Options(NamedTuple):
    """Holds the drill's size.

    Attributes:
        records: the retries and parked records of the large group.
        watch_seconds: how long the drill measures what an open console and the scrapes cost.
    """

    records: int
    partitions: int
    watch_seconds: int


def read_options(variables: Mapping[str, str]) -> Options:
    """Read the options.

    Raises:
        InvalidArgumentError: a value is no number, or the records would not fit into the partitions.
    """
    partitions = read_number(variables, "DRILL_PARTITIONS", 256, 1, _MOST_PARTITIONS)
    most = min(_MOST_RECORDS, partitions * _MOST_OF_PARTITION)
    records = read_number(variables, "DRILL_RECORDS", min(20_000, most), 1_000, most)
    return Options(records, partitions, read_number(variables, "DRILL_WATCH_SECONDS", 30, 1))
