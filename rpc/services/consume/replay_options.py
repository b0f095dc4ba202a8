"""Checks the fields that the requests of both kinds of replay share."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.cluster.delivery.log.windows import Window
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.rpc.node.status import invalid
from holdfast.rpc.services.consume.decoding import BatchDecoder
from holdfast.v1 import bus_pb2


class ReplayOptions(NamedTuple):
    """Holds what a replay selects, and how it sends records.

    Attributes:
        decoder: None if the caller takes stored batches.
    """

    window: Window
    max_bytes: int
    decoder: BatchDecoder | None


def check_options(
    request: bus_pb2.ReplayRequest | bus_pb2.ReplayMergedRequest, settings: DeliverySettings, now_us: int
) -> ReplayOptions:
    """Return the options of a request.

    Raises:
        InvalidArgumentError: a field is invalid or exceeds its limit, or the end precedes the start.
    """
    if request.format not in (bus_pb2.FORMAT_RECORDS, bus_pb2.FORMAT_BATCHES):
        raise invalid("format", f"unknown format {request.format}")
    wanted = request.max_message_bytes
    if wanted > settings.max_message_bytes:
        raise invalid(
            "max_message_bytes", f"{wanted} is over the limit of {settings.max_message_bytes} bytes"
        )
    window = Window.of(request, now_us)
    if request.format == bus_pb2.FORMAT_RECORDS:
        return ReplayOptions(window, wanted or settings.decoded_message_bytes, BatchDecoder())
    return ReplayOptions(window, wanted or settings.default_message_bytes, None)
