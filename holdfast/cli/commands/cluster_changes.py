"""``holdfast cluster add | remove | replace | lead | upgrade``: changes of a running cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.options import DEFAULT_ENDPOINTS, FLAG, Endpoints, Timeout, find_target

if TYPE_CHECKING:
    from holdfast.client.blocking.client import SyncClient

#: How often the cluster is asked how far it is, seconds.
_LOOK_S = 0.25
_CATCHES_UP = "catches up"
#: That a new broker catches up is worth a line after so long, seconds.
_SOON_S = 5.0
#: A new broker that the leader has not reached for so long is not waited for any more, seconds.
_AWAY_S = 10.0

NewBroker = Annotated[
    str, typer.Argument(metavar="ID=HOST:PORT/PEERPORT", help="The new broker, as the others reach it.")
]
NodeId = Annotated[str, typer.Argument(metavar="ID")]
NoWait = Annotated[
    bool, typer.Option("--no-wait", metavar=FLAG, help="Return at once; the rest follows by itself.")
]
_TIMEOUT = 30.0


def register(app: typer.Typer) -> None:
    """Add the commands to ``holdfast cluster``."""
    for name, command in (
        ("add", add),
        ("remove", remove),
        ("replace", replace),
        ("lead", lead),
        ("upgrade", upgrade),
        ("rewind-clock", rewind_clock),
    ):
        app.command(name)(command)


def add(
    brokers: Annotated[
        list[str],
        typer.Argument(metavar="ID=HOST:PORT/PEERPORT…", help="New brokers, as the others reach them."),
    ],
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    no_wait: NoWait = False,
) -> None:
    """Add brokers that were started with `holdfast serve --join`.

    They get all data first, and vote once that makes the number of voters odd: add two to one, or to three.
    """
    from holdfast.cli.output import note

    new = [entry for text in brokers for entry in _parse(text).items()]
    with _connect(endpoints, timeout) as bus:
        for node_id, addresses in new:
            bus.add_broker(node_id, client=addresses["client"], peer=addresses["peer"])
            note(f"{node_id} was added and gets all data")
        if not no_wait:
            _follow(endpoints, [node_id for node_id, _ in new])


def replace(
    old: NodeId,
    new: NewBroker,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    no_wait: NoWait = False,
) -> None:
    """Put a new broker, started with `holdfast serve --join`, in the place of another one, dead or alive."""
    from holdfast.cli.output import note

    ((node_id, addresses),) = _parse(new).items()
    with _connect(endpoints, timeout) as bus:
        bus.replace_broker(old, node_id, client=addresses["client"], peer=addresses["peer"])
        note(f"{node_id} was added and gets all data; {old} goes once it votes")
        if not no_wait:
            _follow(endpoints, [node_id], gone=old)


def remove(
    brokers: Annotated[list[str], typer.Argument(metavar="ID…")],
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
) -> None:
    """Remove brokers, one after the other; their processes end. To go from three to one, name two."""
    from holdfast.cli.output import note

    with _connect(endpoints, timeout) as bus:
        for node_id in brokers:
            bus.remove_broker(node_id)
            note(f"{node_id} was removed; its data directory is of no use any more")
        members = bus.status().members  # of a broker that may not have heard of the last change yet
        voters = [each.node_id for each in members if not each.learner and each.node_id not in brokers]
    if len(voters) == 2:
        note(f"{voters[0]} and {voters[1]} are left: the loss of either stops the cluster")


def lead(
    node_id: Annotated[
        str, typer.Argument(metavar="[ID]", help="The next leader; without it whoever is ready first.")
    ] = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
) -> None:
    """Let another broker lead, before the leader's machine is taken down for example."""
    with _connect(endpoints, timeout) as bus:
        bus.transfer_leadership(node_id)
        print(f"{bus.status().leader_id or node_id} leads")


def upgrade(
    without: Annotated[
        list[str] | None,
        typer.Option("--without", metavar="ID", help="Do not wait for this broker, which is gone for good."),
    ] = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
) -> None:
    """Finish an upgrade now: follow the new release's rules. Brokers cannot go back to the old one then."""
    with _connect(endpoints, timeout) as bus:
        bus.upgrade_cluster(without=without or ())
        print(f"the cluster is at feature level {bus.status().level}")


def rewind_clock(endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = 240.0) -> None:
    """Stamp new records with the present time again, after a broker's clock was ahead.

    Correct the clocks of all brokers first. Stored records keep their append times.
    """
    with _connect(endpoints, timeout) as bus:
        bus.rewind_clock()
        print("new records are stamped with the leader's wall clock")


def level_line(status: Any) -> str:
    """A line about the feature level of a cluster, and what holds it back.

    Args:
        status: a ``ClusterStatus``, of a broker that knows the newest level.
    """
    from holdfast.cli.output import readable
    from holdfast.client.model.times import from_us

    level, highest = max(status.level, 1), max(status.highest_level, 1)
    line = f"feature level {level}"
    if level >= highest:
        return line
    if status.level_blockers:
        why = "; ".join(f"{b.node_id} {b.reason}" for b in status.level_blockers)
        return f"{line}, not {highest} yet: {readable(why.encode())}"
    if status.level_rises_at_us:
        at = from_us(status.level_rises_at_us).astimezone().isoformat(" ", "seconds")
        return f"{line}; {highest} from {at}, or with `holdfast cluster upgrade`; until then you can go back"
    return f"{line}, {highest} in a moment"


def _connect(endpoints: str, timeout: float) -> SyncClient:
    from holdfast import connect_sync

    addresses, target = find_target(endpoints)
    return connect_sync(addresses, context="", timeout=timeout, **target.security)


def _parse(text: str) -> dict[str, dict[str, str]]:
    from holdfast.errors import ConfigurationError
    from holdfast.rpc.settings import parse_members

    try:
        return parse_members(text)
    except ConfigurationError as error:
        raise typer.BadParameter(
            f"{error.message.removeprefix('members: ')}.", param_hint="'ID=HOST:PORT/PEERPORT'"
        ) from None


def _follow(endpoints: str, node_ids: list[str], gone: str = "") -> None:
    """Say how far new brokers are, until each votes or stands by and ``gone`` is no member any more.

    Raises:
        UnavailableError: one of them cannot be reached any more.
    """
    import time

    from holdfast.cli.output import note
    from holdfast.cli.overview import gather_status
    from holdfast.errors import UnavailableError

    addresses, target = find_target(endpoints)
    told: dict[str, str] = {}
    began = time.monotonic()
    seen = dict.fromkeys(node_ids, began)
    while True:
        leader = gather_status(addresses, _LOOK_S * 8, target).leader
        members = {} if leader is None else {member.node_id: member for member in leader.members}
        now = time.monotonic()
        seen |= {node_id: now for node_id in node_ids if node_id not in members or members[node_id].connected}
        for node_id in node_ids:
            if now - seen[node_id] > _AWAY_S:
                raise UnavailableError(
                    f"the leader has not reached {node_id} for {_AWAY_S:.0f} s; it is a member, and goes on "
                    "by itself once it is back. `holdfast cluster remove` takes it out again",
                    metadata={"node": node_id},
                )
        words = {node_id: _progress(members, node_id) for node_id in node_ids if node_id in members}
        for node_id, word in words.items():
            if told.get(node_id) != word and (word != _CATCHES_UP or now - began > _SOON_S):
                told[node_id] = word
                note(f"{node_id} {word}")
        settled = all(words.get(node_id, _CATCHES_UP) != _CATCHES_UP for node_id in node_ids)
        if settled and gone not in members:
            return
        time.sleep(_LOOK_S)


def _progress(members: Mapping[str, Any], node_id: str) -> str:
    member = members[node_id]
    if not member.learner:
        return "votes"
    voters = sum(not other.learner for other in members.values())
    others = sum(other.learner and other.connected for other in members.values()) - 1
    if not member.connected or not member.match_index or member.lag_entries or member.replaces:
        return _CATCHES_UP
    if voters % 2 == 0 or others:
        return _CATCHES_UP  # it will vote in a moment, or once another new one has caught up as well
    return (
        "has all data and stands by: it votes once one more broker is added, for "
        f"{voters + 1} voters survive no more losses than {voters}"
    )
