"""Decides which errors differ only in details, so that a page shows them once."""

from __future__ import annotations

import re

from holdfast import DeadLetter, RetryingRecord

#: Quoted texts and words with digits are details. A status code is none, because a 404 and a 429 need
#: different actions. The first group matches a code, in the forms of the examples.
_DETAILS = re.compile(
    r"""(
        (?:HTTP|status|answered|Errno)\ \d+
      | ['"]?(?i:http(?:/[\d.]{1,3}|\ ?error)?|status(?:[_ ]?code)?|code|returned|occurred)
        ['":=(\ ]{1,4}[1-5]\d\d\b['"]?              # HTTP Error 404, status_code=404, 'code': 404
      | '[1-5]\d\d\ (?:[A-Z](?:[A-Za-z\ -]|'\b){0,40})?'  # Client error '404 Not Found'
      | \b[3-5]\d\d(?=[:,]?\ (?:[A-Z]|message=))    # 404 Client Error, 404: Not Found, 404, message=
    )
    | (?<!\w)b?'[^']*' | "[^"]*" | [\w-]*\d[\w-]*""",
    re.VERBOSE,
)
#: Brokers send a text that begins like this in place of each error, if the caller may not read the topic.
_HIDDEN = "(not shown: the error text needs consume on "


def is_hidden(pattern: str) -> bool:
    """Tell whether a pattern stands for errors that the visitor may not read, and which may all differ."""
    return pattern.startswith(_HIDDEN)


def pattern_of(record: RetryingRecord | DeadLetter) -> str:
    """Return a record's last error, with a ``#`` for each detail."""
    return _DETAILS.sub(lambda found: found[1] or "#", last_error(record))


def last_error(record: RetryingRecord | DeadLetter) -> str:
    """Return the first line of a record's last error."""
    return record.errors[-1][1].partition("\n")[0].strip() if record.errors else ""
