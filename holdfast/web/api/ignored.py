"""Tells a caller which of its query parameters had no effect. Refusing them would break released callers."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any
from urllib.parse import quote

from fastapi import Request, Response

from holdfast.web.api.bodies import respond

#: The header is kept short, because nginx refuses a response whose headers exceed 4 KiB.
_MAX_HEADER_LENGTH = 1000


def name_ignored(request: Request, used: Collection[str], answer: Response | dict[str, Any]) -> Response:
    """Name the parameters that are not `used` in a header, and also in a JSON answer's field `ignored`."""
    ignored = [name for name in request.query_params if name and name not in used]
    if isinstance(answer, dict):
        answer = respond(answer | {"ignored": ignored} if ignored else answer)
    if ignored:
        answer.headers["Holdfast-Ignored"] = ",".join(map(quote, ignored))[:_MAX_HEADER_LENGTH]
    return answer
