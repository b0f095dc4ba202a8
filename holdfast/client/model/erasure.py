"""Holds the result of an erase."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Erased:
    """Describes a finished erase, or what the erase of a dry run would do.

    Attributes:
        records: the number of records that were removed.
        delayed: the number of delayed records that were removed.
        other_topics: present and former dead-letter topics and targets of routes that may hold copies, and
            were not covered.
        topics: the topics that were covered.
        unconfirmed_brokers: brokers that are down or behind. They apply the erase when they catch up.
        hidden_topics: the number of topics that ``other_topics`` leaves out, because you have no grant.
        warnings: why the archive may keep bytes of the records, such as a bucket with versioning.
    """

    records: int
    delayed: int
    other_topics: tuple[str, ...]
    topics: tuple[str, ...] = ()
    unconfirmed_brokers: tuple[str, ...] = ()
    hidden_topics: int = 0
    warnings: tuple[str, ...] = ()
