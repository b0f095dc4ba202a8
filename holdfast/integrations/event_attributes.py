"""Reads the CloudEvents attributes and data of a record, for the console's HTTP API and for webhooks."""

from __future__ import annotations

import re
from urllib.parse import quote

from holdfast import Record
from holdfast.conditions.deletions import NO_DATA, PLAIN_RECORD_TYPE
from holdfast.headers import EVENT_EMPTY, TRACEPARENT, TRACESTATE

ATTRIBUTE = re.compile(r"(?!data$)[a-z0-9]+")
REQUIRED = ("specversion", "id", "source", "type")
#: Maps the attributes whose header is not ``ce_NAME`` to their headers. The trace attributes keep their usual
#: header names, under which consumers look for them.
HEADER_OF = {"datacontenttype": "content-type", "traceparent": TRACEPARENT, "tracestate": TRACESTATE}
_ATTRIBUTE_OF = {header: attribute for attribute, header in HEADER_OF.items()}
#: The HTTP binding escapes everything but printable ASCII, and also the space, `"` and `%`.
_UNESCAPED = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')
_CONTENT_TYPE = re.compile(r"[!-~]+( +[!-~]+)*")


def data_of(record: Record) -> bytes:
    """Return the bytes of the data of a record's event."""
    return b"" if record.value == NO_DATA and record.header(EVENT_EMPTY) is not None else record.value


def to_binary_headers(record: Record) -> dict[str, str]:
    """Return the HTTP headers with which a record's value is an event in binary mode."""
    attributes = attributes_of(record)
    content_type = attributes.pop("datacontenttype", "")
    headers = {f"ce-{name}": quote(text, safe=_UNESCAPED) for name, text in attributes.items()}
    is_valid = _CONTENT_TYPE.fullmatch(content_type)
    return headers | {"content-type": content_type if is_valid else "application/octet-stream"}


def attributes_of(record: Record) -> dict[str, str]:
    """Return the attributes in a record's headers, with made-up ones if it was not published as an event."""
    found = {}
    for header, value in record.headers:
        name = header[3:] if header.startswith("ce_") else _ATTRIBUTE_OF.get(header, "")
        if ATTRIBUTE.fullmatch(name):
            found[name] = value.decode(errors="backslashreplace")
    if all(found.get(name) for name in REQUIRED):
        return found | {"specversion": "1.0"}
    made_up = {
        # The id includes the append time, because a restored cluster can reuse an offset.
        "id": f"{record.partition}-{record.offset}-{record.append_time_us}",
        "source": f"/topics/{record.topic}",
        "type": PLAIN_RECORD_TYPE,
        "time": record.timestamp.isoformat(),
    }
    if record.key is not None:
        made_up["partitionkey"] = record.key.decode(errors="backslashreplace")
    return made_up | {name: text for name, text in found.items() if text} | {"specversion": "1.0"}
