"""Asks the other brokers whether a standby should be promoted."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import holdfast
from holdfast.cli.framework.options import find_target
from holdfast.cli.framework.session import takes_connections
from holdfast.cli.output.printing import note
from holdfast.common.target import CERTIFICATE_PORT, TOKEN_PORT
from holdfast.errors import HoldfastError

_ANSWER_SECONDS = 2.0


async def objections(
    must_be_down: Mapping[str, str], siblings: Mapping[str, str], history: str, last_index: int
) -> list[str]:
    """Return the reasons against a promotion.

    Args:
        must_be_down: the peer addresses of the active site and of the standby itself, by node id.
        siblings: the client addresses of the other standbys, by node id.
        history, last_index: the standby's history, and the end of its log.
    """
    running, *others = await asyncio.gather(
        _check_down(must_be_down),
        *(_check_sibling(node_id, address, history, last_index) for node_id, address in siblings.items()),
    )
    return [running] if running else [reason for reason in others if reason]


async def _check_down(addresses: Mapping[str, str]) -> str:
    answers = await asyncio.gather(*map(_listens, addresses.values()))
    running = ", ".join(node_id for node_id, listens in zip(addresses, answers, strict=True) if listens)
    return running and (
        f"these brokers still answer: {running}. If the active site works, use `holdfast cluster switch`, "
        "which loses nothing; otherwise stop them first. To rehearse on a copy, leave out --promote"
    )


async def _listens(address: str) -> bool:
    """Try a plain connection, which needs no credentials."""
    try:
        return await asyncio.wait_for(takes_connections(address), _ANSWER_SECONDS)
    except TimeoutError:
        return False


async def _check_sibling(node_id: str, address: str, history: str, last_index: int) -> str:
    info = await _ask(node_id, address)
    if info is not None and info.history not in ("", history):
        return f"{node_id} belongs to a promoted cluster already; start this broker as it is, and it follows"
    if info is not None and info.leader_id:
        # The stopped standby may be cut off alone, or may have missed a switch to its own site.
        return f"the cluster still works: {node_id} has the leader {info.leader_id}"
    if info is None or not info.last_log_index:  # A caller without credentials is told no indexes.
        note(f"warning: {node_id} could not be asked. Check that it was not promoted, and has no longer log")
    elif info.last_log_index > last_index:
        return f"{node_id} has more data, up to log entry {info.last_log_index}; promote that broker instead"
    return ""


async def _ask(node_id: str, address: str) -> holdfast.ClusterInfo | None:
    """Ask one broker, with the credentials of the current context."""
    security = find_target("")[1].security
    host, _, port = address.rpartition(":")
    offset = CERTIFICATE_PORT if security["cert"] else TOKEN_PORT if any(security.values()) else 0
    bus = holdfast.connect(f"{host}:{int(port) + offset}", context="", discover=False, **security)
    try:
        health = await bus.cluster_health(timeout=_ANSWER_SECONDS)
    except HoldfastError:
        return None
    return next((broker.info for broker in health.brokers if broker.node_id == node_id), None)
