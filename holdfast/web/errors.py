"""Turns errors into responses: JSON with the bus's reason for programs, a page for people."""

from __future__ import annotations

import json
import math
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Any

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.sse import format_sse_event
from starlette.exceptions import HTTPException
from starlette.routing import Match

from holdfast.errors import HoldfastError, InternalError, InvalidArgumentError

ErrorPage = Callable[[Request, HoldfastError, int], Awaitable[Response]]

#: The HTTP statuses of temporary errors.
PASSING = (429, 503, 504)

_EVENT_STREAM = "text/event-stream"
_STATUS_OF_CODE = {
    "INVALID_ARGUMENT": 400,
    "UNAUTHENTICATED": 401,
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "ALREADY_EXISTS": 409,
    "FAILED_PRECONDITION": 409,
    "OUT_OF_RANGE": 409,
    "RESOURCE_EXHAUSTED": 429,
    "ABORTED": 503,
    "CANCELLED": 503,
    "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
_STATUS_OF_REASON = {
    "METHOD_NOT_ALLOWED": 405,
    "BODY_TIMEOUT": 408,
    "BODY_TOO_LARGE": 413,
    "RECORD_TOO_LARGE": 413,
    "TRANSACTION_TOO_LARGE": 413,
    "UNSUPPORTED_MEDIA_TYPE": 415,
    "DUPLICATE_KEYS": 422,
    "STORAGE_FULL": 507,
}
#: If one of these fields does not match its regex, the error gives this advice instead of the regex.
_FORMS = {
    "header": "write NAME=VALUE",
    "topic": "a name has 1 to 249 letters, digits, '.', '_' or '-'",
    "group": "a name has 1 to 249 letters, digits, '.', '_' or '-'",
}


class UnknownPathError(HoldfastError):
    """Reports a path at which the console serves nothing."""

    reason = "UNKNOWN_PATH"
    code = "NOT_FOUND"


class MethodNotAllowedError(InvalidArgumentError):
    """Reports a method that a path does not support."""

    reason = "METHOD_NOT_ALLOWED"


def status_of(error: HoldfastError) -> int:
    """Return the HTTP status of an error."""
    return _STATUS_OF_REASON.get(error.reason) or _STATUS_OF_CODE.get(error.code, 500)


def describe(error: HoldfastError) -> dict[str, Any]:
    """Return an error as the JSON object that programs get."""
    return {
        "reason": error.reason,
        "message": error.message.encode(errors="backslashreplace").decode(),
        "retriable": error.retriable,
        "metadata": error.metadata,
    }


def error_response(error: HoldfastError) -> Response:
    """Return an error as JSON, with its status and headers."""
    return JSONResponse({"error": describe(error)}, status_of(error), _headers_of(error))


def install(app: FastAPI, error_page: ErrorPage | None) -> None:
    """Answer every error of an application, with `error_page` where a browser asks for a page."""

    async def answer(request: Request, raised: Exception) -> Response:
        error = _translate(request, raised)
        if error_page is not None and _wants_page(request):
            response = await error_page(request, error, status_of(error))
            response.headers.update(_headers_of(error))
        elif status_of(error) in PASSING and _is_event_source(request):
            response = _ask_to_reconnect(request, error)
        else:
            response = error_response(error)
        if isinstance(error, MethodNotAllowedError):
            response.headers["Allow"] = ", ".join(_allowed_methods(request))
        return response

    for kind in (HoldfastError, RequestValidationError, HTTPException, Exception):
        app.add_exception_handler(kind, answer)


def _headers_of(error: HoldfastError) -> dict[str, str]:
    status = status_of(error)
    if status == HTTPStatus.UNAUTHORIZED:
        return {"WWW-Authenticate": "Bearer"}
    if error.retriable or status == HTTPStatus.TOO_MANY_REQUESTS:
        return {"Retry-After": str(max(1, math.ceil(error.retry_after_ms / 1000)))}
    return {}


def _allowed_methods(request: Request) -> list[str]:
    # All routes are searched, because Starlette names only the methods of the first route with this path.
    return [
        method
        for method in ("GET", "HEAD", "POST", "DELETE")
        if any(
            route.matches({**request.scope, "method": method})[0] is Match.FULL
            for route in request.app.routes
        )
    ]


def _wants_page(request: Request) -> bool:
    return not request.url.path.startswith("/v1/") and "text/html" in request.headers.get("accept", "")


def _is_event_source(request: Request) -> bool:
    is_read = request.method == "GET" and request.url.path.startswith("/v1/")
    return is_read and request.headers.get("accept") == _EVENT_STREAM


def _ask_to_reconnect(request: Request, error: HoldfastError) -> Response:
    """Return an error as a stream of one event, because an EventSource gives up at any status but 200."""
    event = format_sse_event(
        data_str=json.dumps({"error": describe(error)}),
        event="error",
        # Repeat the caller's id, or an EventSource would forget its position at this event.
        id=request.headers.get("last-event-id"),
        retry=max(1000, error.retry_after_ms),
    )
    return Response(event, media_type=_EVENT_STREAM)


def _translate(request: Request, raised: Exception) -> HoldfastError:
    if isinstance(raised, HoldfastError):
        return raised
    if isinstance(raised, RequestValidationError):
        first = raised.errors()[0]
        field = ".".join(str(part) for part in first["loc"][1:]) or "body"
        unknown = [str(each["loc"][-1]) for each in raised.errors() if each["type"] == "extra_forbidden"]
        if unknown:
            message = f"{', '.join(unknown)}: there is no such parameter"
            return InvalidArgumentError(message, metadata={"field": unknown[0]})
        problem = first["msg"]
        if first["type"] == "string_pattern_mismatch":
            problem = _FORMS.get(field.partition(".")[0], problem)
        return InvalidArgumentError(f"{field}: {problem}", metadata={"field": field})
    if not isinstance(raised, HTTPException):
        # Starlette raises the exception again after this response, and the server logs it.
        return InternalError("the console failed; its log has the details")
    if raised.status_code == HTTPStatus.NOT_FOUND:
        hint = "; leave out the last slash" if request.url.path.endswith("/") else ""
        return UnknownPathError(f"there is nothing at {request.url.path!r}{hint}")
    if raised.status_code == HTTPStatus.METHOD_NOT_ALLOWED:
        return MethodNotAllowedError(f"{request.url.path!r} does not support {request.method}")
    return InvalidArgumentError(raised.detail)
