"""Decodes the fields of a browser's form, within bounds."""

from __future__ import annotations

from urllib.parse import parse_qsl

from fastapi import Request

from holdfast.errors import InvalidArgumentError
from holdfast.web.refusals import check_limit

#: Decoding a form, and showing it again in a page, takes many times its size.
MAX_FORM_BYTES = 1 << 20
_MAX_FIELDS = 100


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields in the body of a POST, or in the query of a GET.

    Raises:
        InvalidArgumentError: the form is too large, or has too many fields.
    """
    encoded = await request.body() if request.method == "POST" else request.scope["query_string"]
    check_limit("bytes in a form", len(encoded), MAX_FORM_BYTES)
    try:
        pairs = parse_qsl(encoded.decode(errors="replace"), max_num_fields=_MAX_FIELDS)
    except ValueError:
        message = f"form: it has more than {_MAX_FIELDS} fields"
        raise InvalidArgumentError(message, metadata={"field": "form"}) from None
    # Browsers send every line break as CR LF.
    return {name: value.replace("\r\n", "\n") for name, value in pairs}
