"""Names the input formats apart from their readers, so that ``--help`` does not import the client."""

from enum import StrEnum


class InputFormat(StrEnum):
    """Names the ways in which the bytes of an input become events."""

    LINES = "lines"
    JSON = "json"
    NDJSON = "ndjson"
    CSV = "csv"
