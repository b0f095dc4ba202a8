"""Defines the client's replaceable dependencies: channels, randomness and the wall clock."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from time import time_ns
from typing import Protocol

import grpc

from holdfast.client.options import CHANNEL_OPTIONS, ClientOptions
from holdfast.client.process.poller import check_patch
from holdfast.client.transport.credentials import Credentials


class Observer(Protocol):
    """Receives internal events that the public interface does not show. Its methods must not raise."""

    def replay_began(
        self, address: str, topic: str, starts: Mapping[int, int], ends: Mapping[int, int]
    ) -> None:
        """Note a replay's start offsets and the log's end offsets, by partition."""


def open_channel(address: str, credentials: grpc.ChannelCredentials | None) -> grpc.aio.Channel:
    """Open a network channel, which is unencrypted if there are no credentials."""
    if credentials is None:
        channel = grpc.aio.insecure_channel(address, options=CHANNEL_OPTIONS)
    else:
        channel = grpc.aio.secure_channel(address, credentials, options=CHANNEL_OPTIONS)
    check_patch()
    return channel


def _wall_us() -> int:
    return time_ns() // 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Effects:
    """Holds the dependencies that the simulator replaces. Other clients use the defaults.

    Attributes:
        channel: makes the channel to an address.
        credentials: reads the certificates and the token that options name.
        jitter: returns a number from 0 to 1, to spread the retries of many clients.
        shuffle: puts addresses into a random order.
        producer_id: a number no other producer has.
        transaction_id: 16 bytes no other transaction has.
        wall_us: microseconds since the Unix epoch.
        process_name: names a consumer that has no name of its own.
        look_seconds: how often the cluster is asked for its members. With 0, it is asked only on demand.
    """

    channel: Callable[[str, grpc.ChannelCredentials | None], grpc.aio.Channel] = open_channel
    credentials: Callable[[ClientOptions], Credentials] = Credentials
    jitter: Callable[[], float] = random.random
    shuffle: Callable[[list[str]], None] = random.shuffle
    producer_id: Callable[[], int] = lambda: random.SystemRandom().randrange(1, 1 << 63)
    transaction_id: Callable[[], bytes] = lambda: random.SystemRandom().randbytes(16)
    wall_us: Callable[[], int] = _wall_us
    process_name: Callable[[], str] = lambda: f"{socket.gethostname()}:{os.getpid()}"
    observer: Observer | None = None
    look_seconds: float = 10.0
    #: A test that moves the clock sets this to False, because a jump would look like a paused process.
    checks_leases: bool = True


REAL = Effects()
