"""Serves the console's own health, and its metrics as Prometheus text."""

from __future__ import annotations

from fastapi import APIRouter, Request
from fastapi.responses import PlainTextResponse

from holdfast.web.refusals import REFUSED

router = APIRouter(include_in_schema=False)

DESCRIPTIONS = {
    "holdfast_console_refusals_total": "Requests that the console refused, by cause",
    "holdfast_console_streams": "Open event streams and waiting receive requests",
    "holdfast_console_streams_limit": "Maximum number of open streams",
    "holdfast_console_sessions": "Sessions of signed-in browsers",
    "holdfast_console_sessions_limit": "Maximum number of sessions",
    "holdfast_console_clients": "Clients that the console has open, one for each token",
    "holdfast_console_clients_limit": "Maximum number of open clients",
}


@router.get("/healthz")
async def health() -> PlainTextResponse:
    """Say that the console runs. It asks no broker, because people need the console most in an outage."""
    return PlainTextResponse("ok\n")


@router.get("/metrics")
async def metrics(request: Request) -> PlainTextResponse:
    """Return the refusals by cause, and the use of each limit."""
    state = request.app.state
    lines = [_head("holdfast_console_refusals_total", "counter")]
    lines += [f'holdfast_console_refusals_total{{cause="{cause}"}} {n}' for cause, n in REFUSED.items()]
    for name, used, limit in (
        ("streams", state.streams.open, state.settings.max_streams),
        ("sessions", len(state.sessions), state.settings.max_sessions),
        ("clients", len(state.clients), state.settings.max_clients),
    ):
        for gauge, value in ((f"holdfast_console_{name}", used), (f"holdfast_console_{name}_limit", limit)):
            lines += [_head(gauge, "gauge"), f"{gauge} {value}"]
    return PlainTextResponse("\n".join(lines) + "\n", media_type="text/plain; version=0.0.4")


def _head(name: str, kind: str) -> str:
    return f"# HELP {name} {DESCRIPTIONS[name]}\n# TYPE {name} {kind}"
