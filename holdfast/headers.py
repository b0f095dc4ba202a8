"""Names of the record headers that Holdfast writes itself, and of its gRPC metadata; a leaf module."""

from __future__ import annotations

import re
from collections.abc import Iterable

#: Headers whose names begin so are Holdfast's own. Up to the following number and bytes they do not count
#: against a record's limits.
OWN = "holdfast-"
MAX_OWN_HEADERS = 32
MAX_OWN_BYTES = 16 << 10

#: Of dead letters: which group gave the record up, where it had read it, and why. Text, in UTF-8.
DEAD = "holdfast-dead-"
DEAD_GROUP = DEAD + "group"
DEAD_TOPIC = DEAD + "topic"
DEAD_PARTITION = DEAD + "partition"
DEAD_OFFSET = DEAD + "offset"
#: When the broker had appended it there, in microseconds since the Unix epoch.
DEAD_APPEND_US = DEAD + "append-us"
DEAD_ATTEMPTS = DEAD + "attempts"
#: A JSON list of [microseconds since the Unix epoch, text], oldest first.
DEAD_ERRORS = DEAD + "errors"
DEAD_TRACEBACK = DEAD + "traceback"
DEAD_FIRST_US = DEAD + "first-us"
#: The group's generation when it gave the record up.
DEAD_GENERATION = DEAD + "generation"
DEAD_REDRIVES = DEAD + "redrives"
#: The named replay in which the record failed; absent: it failed as a live record.
DEAD_REPLAY = DEAD + "replay"
#: Only before release 0.4: a JSON object with the numbers of `errors` and `headers` that did not fit.
DEAD_CUT = DEAD + "cut"

#: Of redriven records: the group they are for, where they were published first, and how often
#: they have been redriven.
REDRIVE = "holdfast-redrive-"
REDRIVE_GROUP = REDRIVE + "group"
REDRIVE_TOPIC = REDRIVE + "topic"
REDRIVE_PARTITION = REDRIVE + "partition"
REDRIVE_OFFSET = REDRIVE + "offset"
REDRIVE_APPEND_US = REDRIVE + "append-us"
REDRIVE_COUNT = REDRIVE + "count"
#: From release 0.5 on: the topic that the copy was appended to.
REDRIVE_TARGET = REDRIVE + "target"
#: From the second redrive on: the copy that failed, as TOPIC/PARTITION/OFFSET/APPEND-US.
REDRIVE_PREVIOUS = REDRIVE + "previous"
#: From feature level 5 on, with an empty value: no broker compacts a key in favour of this copy.
REDRIVE_KEEPS_KEY = REDRIVE + "keeps-key"

#: Of the records of a schedule: its name.
SCHEDULE = "holdfast-schedule"
#: Of copies that a route made: ROUTE/TOPIC/PARTITION/OFFSET, the route and the place of the original.
ROUTE = "holdfast-route"
#: Of the tombstone that an erase appends, with an empty value.
ERASED = "holdfast-erased"
#: Of a CloudEvent: what its record does not show of its JSON form.
EVENT_FORM = "holdfast-event-form"
#: Of a CloudEvent in a compacted topic, with an empty value: the record's value `null` stands for no data.
EVENT_EMPTY = "holdfast-event-empty"

#: W3C trace context.
TRACEPARENT = "traceparent"
TRACESTATE = "tracestate"

#: Not a header of records, but gRPC metadata: the history that a call is meant for, in hexadecimal digits.
HISTORY_METADATA = "holdfast-history"

_ROUTE_VALUE = re.compile(rb"([\w.-]{1,249})/([\w.-]{1,249})/(\d{1,9})/(\d{1,18})")


def route_origin(headers: Iterable[tuple[str, bytes]]) -> tuple[str, str, int, int] | None:
    """Return the route that made a copy and the original's topic, partition and offset, or None."""
    for name, value in headers:
        if name == ROUTE and (found := _ROUTE_VALUE.fullmatch(value)):
            return found[1].decode(), found[2].decode(), int(found[3]), int(found[4])
    return None
