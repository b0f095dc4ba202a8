"""Describes every setting of a broker, from the comments in ``rpc/settings.py``."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from holdfast.rpc import settings
from scripts.reference import markdown, topic_and_group_settings

_INTRODUCTION = """# Settings

This page lists the settings of [brokers](#brokers), [topics](#topics) and [groups](#groups).

## Brokers

A broker reads its settings from a TOML file, from variables such as `HOLDFAST_RAFT_HEARTBEAT_MS`, and from
`holdfast serve --set NAME=VALUE`. Each of these sources overrides the one before it. Names that end in
`_ms` are in milliseconds, and names with `_mib` are in MiB. Sizes that end in `_bytes` accept a unit, such as
`"10GB"`. For a setting that limits load, the last column says what happens at the limit.

"""

_TOO_LARGE = "The publish gets `RECORD_TOO_LARGE`."
_TOO_MUCH_IN_FLIGHT = (
    "Unary calls get `OVERLOADED`, and the broker pauses reading streams. Critical records may exceed the "
    "limit by 12.5 %, and transactions that consume records by 25 %."
)

#: What happens at each bound on load. A new setting whose name says that it is one needs a line here.
_AT_THE_BOUND = {
    "quota_bytes": "Publishes get `STORAGE_FULL`. Reads and acknowledgements continue.",
    "limits.max_record_bytes": _TOO_LARGE,
    "limits.max_batch_bytes": _TOO_LARGE,
    "limits.max_request_bytes": _TOO_LARGE,
    "limits.max_key_bytes": _TOO_LARGE,
    "limits.max_headers": _TOO_LARGE,
    "limits.max_header_bytes": _TOO_LARGE,
    "limits.max_inflight_calls": _TOO_MUCH_IN_FLIGHT,
    "limits.max_inflight_bytes": _TOO_MUCH_IN_FLIGHT,
    "limits.stream_inflight_requests": "The broker pauses reading the stream.",
    "limits.stream_inflight_bytes": "The broker pauses reading the stream.",
    "limits.read_ahead_bytes": "The client waits before it sends more on this call.",
    "limits.max_queued_bytes": "Publishes get `OVERLOADED`. Other operations may exceed the limit by 12.5 %.",
    "limits.max_wait_ms": "Some publishes get `OVERLOADED`, bulk records first.",
    "delivery.max_sessions": "Further calls get `OVERLOADED`.",
    "delivery.max_replays": "Further replays get `OVERLOADED`.",
    "delivery.max_receivers_per_group": "Further calls get `OVERLOADED` until records are settled.",
    "delivery.max_outgoing_mib": "Readers wait for their records.",
    "delivery.batch_cache_mib": "The broker reads and decodes batches again.",
    "maintenance.compaction_memory_mib": "The leader compacts the partition in several rounds.",
}
_BOUND = re.compile(r"quota_bytes|limits\.(max_|stream_|read_).+|delivery\.(max_.+|.+_mib)|.+_memory_mib")


def page() -> str:
    rows = [
        (f"`{name}`", _shown(name, default), meaning, _AT_THE_BOUND[name] if _BOUND.fullmatch(name) else "")
        for name, default, meaning in _settings()
    ]
    if unexplained := [name for name, _, meaning, _ in rows if not meaning]:
        raise ValueError(f"settings without a comment: {', '.join(unexplained)}")
    table = markdown.table(("setting", "default", "meaning", "at the limit"), rows)
    return f"{_INTRODUCTION}{table}\n{topic_and_group_settings.section()}"


def _settings() -> Iterator[tuple[str, object, str]]:
    comments = _comments()
    for field in msgspec.structs.fields(settings.Settings):
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            section = field.type
            for inner in msgspec.structs.fields(section):
                name = f"{field.name}.{inner.name}"
                yield name, inner.default, comments.get((section.__name__, inner.name), "")
        else:
            default = {} if field.default is msgspec.NODEFAULT else field.default
            yield field.name, default, comments.get(("Settings", field.name), "")


def _comments() -> dict[tuple[str, str], str]:
    """The ``#:`` lines above each field, by class and field."""
    found: dict[tuple[str, str], str] = {}
    within, pending = "", []
    for line in Path(settings.__file__).read_text().splitlines():
        if match := re.match(r"(?:class|def) (\w+)", line):
            within = match[1]
        if match := re.match(r"    #: ?(.*)", line):
            pending.append(match[1])
        elif match := re.match(r"    (\w+):", line):
            found[within, match[1]] = " ".join(pending)
            pending = []
        else:
            pending = []
    return found


def _shown(name: str, default: object) -> str:
    if default in ("", {}):
        return "none"
    if isinstance(default, bool):
        return str(default).lower()
    if isinstance(default, int) and "bytes" in name:
        for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
            if default % size == 0:
                return f"{default // size} {unit}"
    return f"{default:,}" if isinstance(default, int) else f"`{default}`"
