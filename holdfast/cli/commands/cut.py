"""``holdfast cut``: name the present moment in all topics."""

from __future__ import annotations

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.printing import to_json


def cut(endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = 10.0, as_json: Json = False) -> None:
    """Print a cut, which names the current moment in all topics.

    Other commands accept a cut for --from, --to and --start.
    """
    from holdfast.cli.framework.session import with_client

    now = with_client(endpoints, lambda bus: bus.cut(timeout=timeout))
    print(to_json({"cut": str(now), "history": now.history, "index": now.index}) if as_json else now)
