"""Checks every request before a route sees it, and adds the security headers to every response."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from holdfast.errors import HoldfastError, OverloadedError
from holdfast.web.errors import error_response
from holdfast.web.refusals import BodyTimeoutError, BodyTooLargeError, ForeignRequestError, refuse
from holdfast.web.settings import Settings

_LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})

_SECURITY_HEADERS = [
    (
        b"content-security-policy",
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; "
        b"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
    # `no-referrer` would make browsers send `Origin: null` with the console's own forms.
    (b"referrer-policy", b"same-origin"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
]


class SecurityHeaders:
    """Adds the content security policy and its companions to every response."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = [*message.get("headers", ()), *_SECURITY_HEADERS]
                if all(name != b"cache-control" for name, _ in headers):
                    is_static = scope["path"].startswith("/static/")
                    headers.append((b"cache-control", b"no-cache" if is_static else b"no-store"))
                message["headers"] = headers
            await send(message)

        await self._app(scope, receive, send_with_headers)


class SameOrigin:
    """Refuses requests that another site has caused.

    A foreign ``Origin`` is a page of another site. A foreign ``Host`` is a name that its owner has pointed
    at the console's address (DNS rebinding), which makes the browser treat both as one origin.
    """

    def __init__(self, app: ASGIApp, settings: Settings) -> None:
        self._app = app
        self._allowed = {_host_name(host) for host in settings.allowed_hosts} - {""}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # /healthz is exempt, because load balancers probe under any host name and it reveals nothing.
        error = self._check(scope) if scope["type"] == "http" and scope["path"] != "/healthz" else None
        await (self._app if error is None else error_response(error))(scope, receive, send)

    def _check(self, scope: Scope) -> HoldfastError | None:
        headers = Headers(scope=scope)
        host = headers.get("host", "")
        name = _host_name(host)
        own_address = (scope.get("server") or (None,))[0]
        if name not in _LOOPBACK and name not in self._allowed and name != own_address:
            message = f"{host[:100]!r} is not a name of this console; if it should be, use --allow-host"
            return refuse("host", ForeignRequestError(message, metadata={"header": "Host"}))
        origin = headers.get("origin")
        if origin is not None and origin.lower() not in (f"http://{host.lower()}", f"https://{host.lower()}"):
            message = f"the console accepts no requests from pages of {origin[:100]!r}"
            return refuse("origin", ForeignRequestError(message, metadata={"header": "Origin"}))
        return None


def _host_name(authority: str) -> str:
    """Return the host of ``host:port`` in lower case, or an empty string if it is malformed."""
    try:
        parts = urlsplit(f"//{authority}")
    except ValueError:
        return ""
    if parts.netloc != authority or "@" in authority:
        return ""
    return (parts.hostname or "").removesuffix(".")


class HeadAsGet:
    """Answers HEAD from the route for GET. The server leaves out the body."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("method") == "HEAD":
            scope = {**scope, "method": "GET", "headers_only": True}
        await self._app(scope, receive, send)


class BoundedBodies:
    """Reads the body of a request before its route runs, within the limits of size and time."""

    def __init__(self, app: ASGIApp, settings: Settings) -> None:
        self._app = app
        self._settings = settings
        self._buffered = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["method"] in ("GET", "HEAD"):
            await self._app(scope, receive, send)
            return
        chunks: list[bytes] = []
        try:
            try:
                complete = await self._read(scope, receive, chunks)
            except HoldfastError as error:
                await error_response(error)(scope, receive, send)
                return
            chunks[:] = [b"".join(chunks)]
            unread: list[Message] = [{"type": "http.request", "body": chunks[0]}]

            async def receive_again() -> Message:
                return unread.pop() if unread else await receive()

            if complete:
                await self._app(scope, receive_again, send)
        finally:
            self._buffered -= sum(map(len, chunks))

    async def _read(self, scope: Scope, receive: Receive, chunks: list[bytes]) -> bool:
        """Append the body to `chunks`, and return False if the caller disconnected before its end."""
        announced = Headers(scope=scope).get("content-length", "")
        if announced.isdecimal():
            self._check_size(int(announced))
        size = 0
        try:
            async with asyncio.timeout(self._settings.body_timeout):
                while (message := await receive())["type"] == "http.request":
                    chunk = message.get("body", b"")
                    chunks.append(chunk)
                    size += len(chunk)
                    self._buffered += len(chunk)
                    self._check_size(size)
                    if chunk and self._buffered > self._settings.max_buffered_bytes:
                        text = "the console holds too many request bodies at once; retry shortly"
                        raise refuse("buffered_bytes", OverloadedError(text))
                    if not message.get("more_body"):
                        return True
        except TimeoutError:
            text = f"the body did not arrive within {self._settings.body_timeout:g} seconds"
            raise refuse("body_timeout", BodyTimeoutError(text)) from None
        return False

    def _check_size(self, size: int) -> None:
        limit = self._settings.max_body_bytes
        if size > limit:
            text = f"the body is larger than the console's limit of {limit:,} bytes; send smaller requests"
            raise refuse("body_bytes", BodyTooLargeError(text, metadata={"limit": str(limit)}))


class StreamLimit:
    """Counts the requests that stay open: event streams, and receives that wait for records."""

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self.open = 0

    @contextmanager
    def slot(self) -> Iterator[None]:
        """Count one open request during the block.

        Raises:
            OverloadedError: the maximum is reached.
        """
        if self.open >= self._maximum:
            text = f"the console has its maximum of {self._maximum} open streams; close one, or retry later"
            error = OverloadedError(text, metadata={"limit": str(self._maximum)}, retry_after_ms=1000)
            raise refuse("streams", error)
        self.open += 1
        try:
            yield
        finally:
            self.open -= 1
