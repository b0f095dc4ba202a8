"""Gives each request the client of the identity that sent it, and signs browsers in and out."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Annotated

from fastapi import APIRouter, Depends, Request, Response
from fastapi.responses import RedirectResponse

from holdfast import Client
from holdfast.common.tokens import PREFIX as TOKEN_PREFIX
from holdfast.errors import UnauthenticatedError
from holdfast.web.clients import Clients
from holdfast.web.form_data import read_form
from holdfast.web.prefix import current_prefix
from holdfast.web.sessions import Sessions

#: A path of the console itself. Browsers read `//host` and `/\host` as another site.
_OWN_PATH = re.compile(r"/(?![/\\])[!-~]*")

router = APIRouter(include_in_schema=False)


@dataclass(frozen=True, slots=True)
class Visitor:
    """Describes who sent a request.

    Attributes:
        bus: a client with this visitor's rights. Requests with the same token share it, so never close it.
        identity: the name by which the brokers know the visitor.
        signed_in: whether the visitor has shown a token.
    """

    bus: Client
    identity: str
    signed_in: bool


async def _find_visitor(request: Request) -> AsyncIterator[Visitor]:
    token = _token_of(request)
    clients: Clients = request.app.state.clients
    async with clients.use(token) as connected:
        request.state.visitor = visitor = Visitor(connected.bus, connected.identity, token is not None)
        yield visitor


CurrentVisitor = Annotated[Visitor, Depends(_find_visitor)]


async def _find_bus(visitor: CurrentVisitor) -> Client:
    return visitor.bus


Bus = Annotated[Client, Depends(_find_bus)]


@router.post("/sign-in")
async def sign_in(request: Request) -> Response:
    """Check the form's `token` with the brokers, start a session, and redirect to the form's `next`."""
    form = await read_form(request)
    target = form.get("next", "")
    request.state.next = target = target if _OWN_PATH.fullmatch(target) else "/"
    token = form.get("token", "").strip()
    if not token:
        raise UnauthenticatedError("enter a token")
    clients: Clients = request.app.state.clients
    async with clients.use(token) as connected:
        # Ask the brokers again, because the token of a cached client may have been revoked.
        identity = (await connected.bus.check_access()).identity
    sessions: Sessions = request.app.state.sessions
    sessions.end(_session_id(request))
    response = RedirectResponse(target, 303)
    response.set_cookie(
        _cookie_name(request),
        sessions.begin(token, identity),
        path=current_prefix() or "/",
        httponly=True,
        samesite="lax",
        secure=request.url.scheme == "https" or request.headers.get("origin", "").startswith("https:"),
    )
    return response


@router.post("/sign-out")
async def sign_out(request: Request) -> Response:
    """End the browser's session."""
    request.app.state.sessions.end(_session_id(request))
    response = RedirectResponse("/", 303)
    response.delete_cookie(_cookie_name(request), path=current_prefix() or "/")
    return response


async def wait_for_sign_out(request: Request) -> None:
    """Return when the session that a request was made in has ended; without a session, never."""
    session_id = getattr(request.state, "session_id", None)
    await (asyncio.Future() if session_id is None else request.app.state.sessions.wait_for_end(session_id))


def _token_of(request: Request) -> str | None:
    """Return the token of the header or of the session. Proxies put their own credentials into the header."""
    scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
    bearer = credentials.strip() if scheme.lower() == "bearer" else None
    if bearer is not None and bearer.startswith(TOKEN_PREFIX):
        return bearer
    if bearer == "" or any(part.startswith(TOKEN_PREFIX) for part in (scheme, credentials)):
        raise UnauthenticatedError("the Authorization header must be `Bearer TOKEN`")
    sessions: Sessions = request.app.state.sessions
    if (token := sessions.token_of(_session_id(request))) is not None:
        request.state.session_id = _session_id(request)
        return token
    # A malformed token is passed on, so that a secure cluster refuses it instead of seeing no token.
    return bearer if request.app.state.settings.tls else None


def _session_id(request: Request) -> str:
    return request.cookies.get(_cookie_name(request), "")


def _cookie_name(request: Request) -> str:
    # The name includes the port, because browsers share cookies between consoles on the same host.
    port = request.headers.get("host", "").rpartition(":")[2]
    return f"holdfast_session_{port}" if port.isdecimal() else "holdfast_session"
