"""What the handlers and hooks of one program did, told by themselves.

Part of the vocabulary of `history`; judged in `delivery.calls`, `delivery.hooks` and `delivery.blame`.
A program is one life of a client: what it has in hand dies with it.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from holdfast.chaos.checker.delivery_events import Spot, Verdict


class Called(msgspec.Struct, tag=True, gc=False):
    """A handler was called, with a record or with a batch.

    Attributes:
        program: the life of the client.
        keys: of the records, in their order.
        ended: None: its program died first.
        cancelled: when it was first told to end before its time.
        given_up: from when on nobody need have waited for it.
        said: what the broker may be told of its records; empty: that is not judged.
    """

    client: str
    program: str
    group: str
    spots: list[Spot]
    keys: list[str | None]
    began: float
    ended: float | None = None
    cancelled: float | None = None
    given_up: float | None = None
    said: list[Verdict] = []


class Hooked(msgspec.Struct, tag=True, gc=False):
    """A hook was called with a partition; with several: as many events.

    Attributes:
        since: when the program was told that the partition is its own.
        ended: None: its program died first.
        failed: it raised, or was cancelled.
        asked: when the program was asked to let the partition go; None: it was not.
        within: seconds it had for that.
        kept: of ``revoked``: the records whose calls have ended well since ``assigned``.
    """

    client: str
    program: str
    group: str
    hook: Literal["assigned", "revoked"]
    topic: str
    partition: int
    since: float
    began: float
    ended: float | None = None
    failed: bool = False
    asked: float | None = None
    within: float = 0.0
    kept: list[int] = []


class Killed(msgspec.Struct, tag=True, gc=False):
    """A record killed the program that was handling it, in which ``at_once`` records could run together."""

    client: str
    group: str
    spot: Spot
    at: float
    at_once: int = 1


HandlerEvent = Called | Hooked | Killed
