"""Decodes the fields of a browser's form, within bounds."""

from __future__ import annotations

import re
from urllib.parse import unquote_to_bytes

from fastapi import Request

from holdfast.errors import InvalidArgumentError
from holdfast.web.refusals import check_limit

#: This is only twice the default limit of a record, because rendering a submitted form takes much memory.
MAX_FORM_BYTES = 2 << 20
_MAX_FIELDS = 100
#: Unquoting takes many times its input's memory, so the input is cut into pieces that split no %XX escape.
_PIECE = re.compile(rb".{1,65536}[^%]{0,2}", re.DOTALL)


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields in the body of a POST, or in the query of a GET.

    Raises:
        InvalidArgumentError: the form is too large, or has too many fields.
    """
    encoded = await request.body() if request.method == "POST" else request.scope["query_string"]
    if encoded.count(b"&") >= _MAX_FIELDS:
        raise InvalidArgumentError(f"form: it has more than {_MAX_FIELDS} fields", metadata={"field": "form"})
    limit = max(MAX_FORM_BYTES, request.app.state.settings.max_body_bytes // 8)
    size = 0

    def decode(text: bytes) -> str:
        nonlocal size
        pieces = []
        for piece in _PIECE.finditer(text):
            pieces.append(unquote_to_bytes(piece[0].replace(b"+", b" ")))
            size += len(pieces[-1])
            check_limit("bytes in a form", size, limit)
        # Browsers send every line break as CR LF.
        return b"".join(pieces).decode(errors="replace").replace("\r\n", "\n")

    pairs = (field.partition(b"=") for field in encoded.split(b"&"))
    return {decode(name): decode(value) for name, _, value in pairs if value}
