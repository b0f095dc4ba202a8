"""Serves the console below a path prefix. Routes and templates write addresses as if there were none."""

from __future__ import annotations

import logging
import re
import time
from contextvars import ContextVar

from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from holdfast.common.log_limit import LogLimit
from holdfast.errors import InvalidArgumentError

logger = logging.getLogger("holdfast.web")

#: None of these characters needs escaping in a page or a cookie, and none can lead to another site.
_PREFIX = re.compile(r"(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*")
#: Matches the attributes that hold the console's URLs. Users' text cannot match: its quotes are escaped.
_BEFORE_OWN_ADDRESS = re.compile(r'\s(?:href|src|action|formaction|data-load|data-follows)="(?=/)')

_current = ContextVar("path_prefix", default="")


def parse_prefix(text: str, field: str) -> str:
    """Return a prefix with a slash at its beginning and none at its end; the root is empty.

    Raises:
        InvalidArgumentError: it is no plain path.
    """
    prefix = f"/{text.removeprefix('/')}".removesuffix("/")
    if len(prefix) > 256 or not _PREFIX.fullmatch(prefix):
        message = f"{field} must be a path like /tools/holdfast, not {text[:100]!r}"
        raise InvalidArgumentError(message, metadata={"field": field})
    return prefix


def current_prefix() -> str:
    """Return the prefix at which the sender of the current request sees the console."""
    return _current.get()


def prefix_addresses(html: str) -> str:
    """Put the current prefix before the console's own addresses in a rendered template."""
    prefix = current_prefix()
    return _BEFORE_OWN_ADDRESS.sub(rf"\g<0>{prefix}", html) if prefix else html


class PathPrefix:
    """Removes the prefix from a request's path, and adds it to a redirect.

    A proxy that has removed a prefix itself names it in ``X-Forwarded-Prefix``.
    """

    def __init__(self, app: ASGIApp, configured: str) -> None:
        self._app = app
        self._configured = configured
        self._log_limit = LogLimit()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        forwarded = Headers(scope=scope).get("x-forwarded-prefix", "")
        try:
            prefix = self._configured or parse_prefix(forwarded, "X-Forwarded-Prefix")
        except InvalidArgumentError as error:
            # Ignore the invalid header instead of failing, because the API works without knowing its prefix.
            if self._log_limit.allows(time.monotonic()):
                logger.warning("ignored a header: %s", error)
            prefix = ""
        if self._configured and f"{scope['path']}/".startswith(f"{prefix}/"):
            scope = {**scope, "path": scope["path"].removeprefix(prefix) or "/"}
        if scope["path"] == "/openapi.json":
            # FastAPI writes `root_path` into the OpenAPI description as the server's URL.
            scope = {**scope, "root_path": prefix}

        async def send_with_prefix(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                if headers.get("location", "").startswith("/"):
                    headers["location"] = prefix + headers["location"]
            await send(message)

        before = _current.set(prefix)
        try:
            await self._app(scope, receive, send_with_prefix if prefix else send)
        finally:
            _current.reset(before)
