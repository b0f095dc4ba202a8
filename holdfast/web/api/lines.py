"""Reads a body of JSON lines with the code of ``holdfast publish --file``."""

from __future__ import annotations

import io
import re

from holdfast.text.json_lines import json_text
from holdfast.text.text_input import utf8_lines
from holdfast.web.api import json_limits as counting
from holdfast.web.refusals import check_limit

NDJSON = "application/x-ndjson"

_MEDIA_TYPE = re.compile(r"(application|text)/(x-)?(ndjson|jsonl|json-?lines)")
#: Only real character sets are accepted. Python has other codecs, some of which take quadratic time.
_CHARSET = re.compile(r';\s*charset="?((?:utf-?(?:16|32)|iso-8859|latin|windows-|cp)[\w-]{0,8})', re.I | re.A)


def is_lines(media_type: str) -> bool:
    """Tell whether a media type is one of the names of JSON lines."""
    return _MEDIA_TYPE.fullmatch(media_type) is not None


def read_values(body: bytes, content_type: str, max_bytes: int) -> tuple[list[bytes], list[int]]:
    """Return the value of each line that is not blank, and the numbers of the lines that are not JSON.

    Such lines are values too, because a log shipper drops a whole request that is refused.

    Raises:
        InvalidArgumentError: the body cannot be unpacked or decoded; the message names the line.
        BodyTooLargeError: there are too many lines, or a gzip file holds more than `max_bytes`.
    """
    unpacked = 0

    def count_unpacked(size: int) -> None:
        nonlocal unpacked
        unpacked += size
        check_limit("unpacked bytes", unpacked, max_bytes)

    charset = _CHARSET.search(content_type)
    lines = utf8_lines(
        io.BytesIO(body),
        "body",
        encoding=charset[1] if charset else None,
        encoding_option="the charset of Content-Type",
        unpacked=count_unpacked,
    )
    values, not_json = [], []
    for number, line in enumerate(lines, 1):
        # Blank lines count too, because they cost time.
        check_limit("lines", number, counting.MAX_RECORDS)
        try:
            if value := json_text(line):
                values.append(value)
        except ValueError:
            values.append(line.rstrip(b"\r\n"))
            not_json.append(number)
    return values, not_json
