"""What a crowd is asked to do, and what it tells when it is done."""

from __future__ import annotations

from typing import Literal

import msgspec


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """How many clients publish what, and for how long.

    Attributes:
        name: begins the names of its clients, and so every record.
        kind: ``library`` is the Python client. ``naive`` gives a call up after ``patience`` seconds and sends
            it again at once, as no client should.
        under_way: publishes of each client that wait for their answer; the next follows each answer.
        together: records of each publish. Many in one cost a client much less than one by one: then it is the
            brokers that are measured, and not the clients.
        rate: records a second of each client, at most; 0: as many as are answered.
        seconds: for so long new publishes begin; those under way are waited for.
        patience: seconds until a publish is given up.
        warm: each client publishes a record before the crowd begins, which is not in the report, and so finds
            the leader. Many that look for it while all publish may find a follower, which passes all on.
        groups: clients consume the topic, too, as members of so many groups.
        subscriptions: of each client, where there are groups.
        when_refused: as of ``holdfast.connect``. With ``fail`` a publish that is refused is over, and another
            one begins after the time that the broker named.
    """

    name: str
    endpoints: list[str]
    topic: str
    kind: Literal["library", "naive"] = "library"
    clients: int = 20
    under_way: int = 20
    together: int = 1
    value_bytes: int = 1000
    rate: float = 0.0
    seconds: float = 8.0
    patience: float = 30.0
    warm: bool = False
    priority: str = ""
    groups: int = 0
    subscriptions: int = 1
    when_refused: Literal["wait", "fail"] = "wait"


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """A record that was acknowledged; times are those of the machine's monotonic clock."""

    client: int
    number: int
    begun: float
    ended: float


class Report(msgspec.Struct):
    """What became of a plan.

    Attributes:
        failed: records that their callers gave up: they may be stored or not.
        turned_away: records that failed at once, because there was no room; nothing was stored.
        refusals, retries: as the clients of the library count them.
        received, received_at: records that members of groups were given; when the last one came.
        subscriptions, disconnections: members that were connected in the end; how often one was cut off.
        silence: the longest one of a member's stream, in heartbeat intervals.
    """

    plan: Plan
    stored: list[Stored] = []
    failed: int = 0
    turned_away: int = 0
    refusals: int = 0
    retries: int = 0
    received: int = 0
    received_at: float = 0.0
    subscriptions: int = 0
    disconnections: int = 0
    silence: float = 0.0
    seconds: float = 0.0


def value_of(name: str, client: int, number: int, size: int) -> bytes:
    """Make the value of a record, which no other record has."""
    return f"{name}.{client}.{number};".encode().ljust(size, b"x")


def id_of(value: bytes) -> tuple[str, int, int]:
    """Name, client and number of a record."""
    name, client, number = value[: value.index(b";")].decode().rsplit(".", 2)
    return name, int(client), int(number)
