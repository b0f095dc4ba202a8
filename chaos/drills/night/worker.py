"""Runs a worker of the drill ``bad-night``. It also runs on the clients of the last release.

The last arguments are the endpoints, the group, its ledger, and either ``fail`` or ``work``.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import holdfast
from holdfast import Outcome, Record, Verdict
from holdfast.chaos.drills.night.ledger import Kind, Ledger, Stage, parse
from holdfast.client.handlers.definition.classify import classify, traced

_CONCURRENCY = 512
_JOB_SECONDS = 1.0
_POLL_SECONDS = 0.05
_FLAP_SECONDS = 0.05
_IN_FLIGHT_AT_NIGHT = 2_000
_MESSAGE = (
    "HTTPSConnectionPool(host='payments.example', port=8443): Max retries exceeded with url: /v2/charges "
    "(Caused by NewConnectionError('Failed to establish a new connection: [Errno 111] Connection refused'))"
)
#: The stages in which each kind of record fails.
_FAILS_IN = {
    Kind.RETRY: (Stage.NIGHT, Stage.MORNING),
    Kind.PARKED: (Stage.NIGHT, Stage.MORNING),
    Kind.RELAPSING: (Stage.NIGHT, Stage.MORNING, Stage.RESTORE),
    Kind.DEAD: (Stage.NIGHT, Stage.MORNING),
}
_VERDICTS = {
    Kind.PARKED: Verdict(Outcome.PARK),
    Kind.RELAPSING: Verdict(Outcome.PARK),
    Kind.DEAD: Verdict(Outcome.REJECT),
    Kind.FLAPPING: Verdict(Outcome.RETRY, delay=_FLAP_SECONDS),
}


class PaymentError(ConnectionError):
    """Stands for the error of a service that is down."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(_MESSAGE)
        self.kind = kind


def _charge(kind: Kind, depth: int = 8) -> NoReturn:
    """Fail some calls deep, so that the traceback is as long as that of a client library."""
    if not depth:
        raise PaymentError(kind)
    _charge(kind, depth - 1)


def _classify(error: BaseException) -> Verdict | None:
    return _VERDICTS.get(error.kind) if isinstance(error, PaymentError) else None


def _verdict_of(kind: Kind) -> Verdict:
    """Return the outcome that a handler reports for a record of this kind, with its error and traceback."""
    try:
        _charge(kind)
    except PaymentError as error:
        return traced(classify(error, own=_classify), error)


async def fail(endpoints: str, group: str, ledger: Ledger) -> None:
    """Report the night's failures, until SIGTERM.

    A handler would take ten times as long, because it would raise and format each traceback anew.
    """
    verdicts = {kind: _verdict_of(kind) for kind in _FAILS_IN}
    async with (
        holdfast.connect(endpoints) as bus,
        bus.join(group, max_in_flight=_IN_FLIGHT_AT_NIGHT) as member,
    ):

        async def report() -> None:
            async for record in member:
                kind, number = parse(record.value)
                ledger.note_call(number, ledger.stage, record.attempt)
                member.settle(record, verdicts[kind])

        reporting = asyncio.create_task(report())
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, reporting.cancel)
        with suppress(asyncio.CancelledError):
            await reporting


async def work(endpoints: str, group: str, ledger: Ledger) -> None:
    """Handle the records of the topic that has the group's name, until SIGTERM."""
    bus = holdfast.connect(endpoints)

    @bus.subscriber(group, group=group, ordering="key", concurrency=_CONCURRENCY, classify=_classify)
    async def bill(record: Record) -> None:
        (kind, number), stage = parse(record.value), ledger.stage
        ledger.note_call(number, stage, record.attempt)
        if stage in _FAILS_IN.get(kind, ()) or (kind is Kind.FLAPPING and not ledger.is_released(number)):
            _charge(kind)
        elif kind is Kind.JOB:
            await asyncio.sleep(_JOB_SECONDS)
        elif kind is Kind.HELD:
            while not ledger.is_released(number):
                await asyncio.sleep(_POLL_SECONDS)

    async with bus:
        await bus.run()


if __name__ == "__main__":
    # Thousands of logged tracebacks would hide the reason why a worker has ended.
    logging.getLogger("holdfast").setLevel(logging.CRITICAL)
    endpoints, group, path, role = sys.argv[-4:]
    asyncio.run({"fail": fail, "work": work}[role](endpoints, group, Ledger(Path(path))))
