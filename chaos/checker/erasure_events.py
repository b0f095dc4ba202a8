"""Defines what a history says of erasures and vacuums."""

from __future__ import annotations

import msgspec


class Written(msgspec.Struct, tag=True, gc=False):
    """Holds an acknowledged record, or a delayed one. Each has a value of its own."""

    topic: str
    key: str
    value: str


class EraseAsked(msgspec.Struct, tag=True, gc=False):
    """Says that an erase of a key was called, and what became of it.

    Attributes:
        covers: the values of the key that were acknowledged before the call.
        returned: the call has succeeded.
        readable: by broker, the values of the key that could be read there when the call returned. Brokers
            that the answer names as unconfirmed are left out.
    """

    key: str
    covers: list[str]
    returned: bool = False
    readable: dict[str, list[str]] = {}


class ErasuresAtRest(msgspec.Struct, tag=True, gc=False):
    """Holds what the topics of the erasures contain when the cluster has come to rest.

    Attributes:
        records: the topic, key and value of each record, delayed ones included.
        compacted: the topics that are compacted.
        running: the number of erasures that have not finished.
    """

    records: list[tuple[str, str, str]]
    compacted: list[str] = []
    running: int = 0


class BytesFound(msgspec.Struct, tag=True, gc=False):
    """Holds the removed values that are in the log of a broker which says that it needs no vacuum."""

    node: str
    values: list[str]


class MustStay(msgspec.Struct, tag=True, gc=False):
    """Holds the ids of acknowledged records that no withdrawal selects, and the topics that must get them."""

    ids: list[str]
    topics: list[str]


class WithdrawalAsked(msgspec.Struct, tag=True, gc=False):
    """Says that a withdrawal was called, and what became of it.

    Attributes:
        covers: the ids of the records that it is meant to remove.
        counted: the number of records in its preview.
        returned: the call has succeeded.
        readable: as in ``EraseAsked``, for the records and their copies.
    """

    covers: list[str]
    counted: int
    returned: bool = False
    readable: dict[str, list[str]] = {}


class WithdrawalsAtRest(msgspec.Struct, tag=True, gc=False):
    """Holds the topic and the id of each record and copy at rest, and the number of running erasures."""

    records: list[tuple[str, str]]
    running: int = 0
