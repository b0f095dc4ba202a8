"""Planted bugs of brokers that meet another version of their log."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.rpc.services.consume.version_check import VersionCheck
from holdfast.storage import leaderships


def _any_version() -> AbstractContextManager[None]:
    return replaced(leaderships, "find_fork", lambda *_: None)


def _reader_unchecked() -> AbstractContextManager[None]:
    return replaced(VersionCheck, "check", lambda *_: None)


PLANTED = (
    Planted("any_version", "brokers do not compare their leaderships", _any_version),
    Planted("reader_unchecked", "a replay resumes in any version of the log", _reader_unchecked),
)
