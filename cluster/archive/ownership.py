"""Decides whose archive a location holds, and which of its objects a cluster may delete."""

from __future__ import annotations

import re
from collections.abc import Iterable

from holdfast.cluster.configuration import Configuration, applied_configuration
from holdfast.errors import InvalidArgumentError
from holdfast.storage import archive
from holdfast.storage.archive import ObjectRow
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: This file marks a location as one cluster's archive. The cluster's log stores the same token as the file.
MARKER = "holdfast-archive"
#: In a directory, an interrupted write leaves a file with this suffix.
UNFINISHED = ".part"
_OBJECT_NAME = re.compile(r"([0-9a-f]+/[0-9]+/([0-9]{12})(-[0-9a-f]{16})?\.chunks)(?:\.part)?")
#: The leader writes trace files into this folder, so that twins (copies of one cluster) notice each other.
TRACES = f"{MARKER}.traces"
_TRACE_NAME = re.compile(rf"{re.escape(TRACES)}/([0-9a-f]+)-([0-9a-f]{{16}})")
_CREDENTIALS = re.compile(r"://([^/]*:.*@|.*\?)")


def check_no_credentials(url: str) -> None:
    """Refuse a location with a secret in it, because the log stores the location and the status shows it."""
    if _CREDENTIALS.search(url):
        raise InvalidArgumentError(
            "the archive's location must not hold credentials or a query; each broker takes those from its "
            "environment",
            metadata={"field": "url"},
        )


def new_token(history: bytes, now_us: int) -> str:
    """Return the token of a new marker. The time tells apart directories that only share their path."""
    return f"{archive.folder_of(history)}-{now_us}"


def is_token_of(token: str, history: bytes) -> bool:
    """Tell whether a history has made a token."""
    return bool(history) and token.startswith(f"{archive.folder_of(history)}-")


def is_same_owner(one: str, other: str) -> bool:
    """Tell whether one history has made both tokens."""
    return one.rpartition("-")[0] == other.rpartition("-")[0]


def marker_copy(token: str) -> str:
    """Return the name of the marker's copy, which a late write of an earlier token cannot replace."""
    return f"{MARKER}.{token}"


def encode_marker(token: str) -> bytes:
    """Return the content of a marker."""
    return f"{token}\n".encode()


def decode_marker(content: bytes) -> str:
    """Return the token in a marker."""
    return content.decode(errors="replace").strip()


def unconfirmed(
    configuration: Configuration, location: log_pb2.ArchiveLocation, voters_only: bool = True
) -> dict[str, str]:
    """Return the reason for each broker that is not known to read the archive.

    Args:
        voters_only: name only the brokers that hold up archiving, which are the voters that have never read
            the marker. A later failure does not count, or a broker that then stops would fill all disks.
    """
    checks = {each.node_id: each for each in location.checks}
    unchecked = log_pb2.ArchiveCheck(problem="it has not checked the location yet")
    reasons = {}
    for member in configuration.members:
        check = checks.get(member.node_id, unchecked)
        holds_up = member.node_id in configuration.voters and not check.confirmed
        if check.problem and (holds_up or not voters_only):
            reasons[member.node_id] = check.problem
    return reasons


def _owned_histories(configuration: Configuration) -> list[bytes]:
    """List the present history, and its parents if none of their brokers can run any more."""
    fenced = (each.history for each in configuration.parents if configuration.has_fenced(each.history))
    return [configuration.history, *fenced]


def may_delete(configuration: Configuration, location: log_pb2.ArchiveLocation, row: ObjectRow) -> bool:
    """Tell whether no other history can need an object."""
    owned = _owned_histories(configuration)
    return row.history in owned or location.taken_over_by in owned


def may_upload(configuration: Configuration, location: log_pb2.ArchiveLocation) -> bool:
    """Tell whether this history, or one from which it was promoted, has set or used the location.

    A recovered copy may run beside its original, whose erasures would miss the copy's objects.
    """
    return not {configuration.history, *(p.history for p in configuration.parents)}.isdisjoint(
        location.histories
    )


def protected_folders(configuration: Configuration, location: log_pb2.ArchiveLocation) -> set[str]:
    """Return the folders of the earlier histories that may still run, and whose objects therefore stay."""
    owned = _owned_histories(configuration)
    earlier = {*location.histories, *(p.history for p in configuration.parents)}.difference(owned)
    return set() if location.taken_over_by in owned else set(map(archive.folder_of, earlier))


def topic_of(name: str) -> int:
    """Return the id of the topic in an object's name."""
    return int(name.split("/")[1])


def unknown(r: Reader, names: Iterable[str]) -> list[str]:
    """Return the names of objects that have no row. Files with other names are never included."""
    found = []
    for name in names:
        if match := _OBJECT_NAME.fullmatch(name):
            row = archive.read_object(r, int(match[2]))
            if row is None or row.name != match[1]:
                found.append(name)
    return found


def written_ahead(r: Reader, names: Iterable[str]) -> list[str]:
    """Return the unsalted objects of this history whose numbers this log has not given out yet."""
    folder, first = archive.folder_of(applied_configuration(r).history), archive.next_number(r)
    own = (_OBJECT_NAME.fullmatch(name) for name in names if name.startswith(f"{folder}/"))
    return [match[0] for match in own if match and not match[3] and int(match[2]) >= first]


def trace_name(history: bytes, salt: bytes) -> str:
    """Return the name of a trace's file."""
    return f"{TRACES}/{archive.folder_of(history)}-{salt.hex()}"


def salt_of_trace(name: str) -> bytes:
    """Return the salt in a trace's name, or no bytes for another file."""
    return bytes.fromhex(match[2]) if (match := _TRACE_NAME.fullmatch(name)) else b""


def twin_traces(
    configuration: Configuration, location: log_pb2.ArchiveLocation, names: Iterable[str]
) -> list[str]:
    """Return the traces that this log has not left, except those of a history whose objects stay anyway."""
    harmless = protected_folders(configuration, location)
    matches = filter(None, map(_TRACE_NAME.fullmatch, names))
    return [m[0] for m in matches if m[1] not in harmless and bytes.fromhex(m[2]) not in location.traces]


def fenced_traces(configuration: Configuration, names: Iterable[str]) -> set[str]:
    """Return the traces of the parents whose brokers are all fenced or declared gone."""
    prefixes = tuple(trace_name(history, b"") for history in _owned_histories(configuration)[1:])
    return {name for name in names if name.startswith(prefixes)}
