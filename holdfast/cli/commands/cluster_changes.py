"""Defines the commands of ``holdfast cluster`` that change the members, the leader or the feature level."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import find_target
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Result
from holdfast.errors import (
    BrokerExistsError,
    ConfigurationError,
    FailedPreconditionError,
    HoldfastError,
    UnavailableError,
    UnknownBrokerError,
)

if TYPE_CHECKING:
    from holdfast import ClusterInfo, SyncClient

#: The seconds between two requests for the progress of a change.
_POLL_S = 0.25
#: The seconds that a broker has to report its status.
_STATUS_S = 2.0
_BROKER_HINT = "'ID=HOST:PORT/PEERPORT'"
_CATCHES_UP = "catches up"
_KEEP_DATA = "keep its data directory until `holdfast export-lost` has saved the records that only it has"
#: The command reports that a new broker is catching up only after this many seconds.
_QUIET_S = 5.0
#: The command stops waiting for a new broker that the leader has not reached for this many seconds.
_UNREACHABLE_S = 10.0
#: A standby counts as caught up below this lag, because the lag of a distant standby may never reach 0.
_CAUGHT_UP_S = 1.0

NewBroker = Annotated[
    str,
    typer.Argument(
        metavar="ID=HOST:PORT/PEERPORT",
        help="The new broker's ID, and the address at which the other brokers reach it.",
    ),
]
NodeId = Annotated[str, typer.Argument(metavar="ID", help="The ID of the broker to replace.")]
NoWait = Annotated[
    bool,
    typer.Option("--no-wait", help="Return immediately. The cluster finishes the change in the background."),
]


def register(app: typer.Typer) -> None:
    """Add the commands to ``holdfast cluster``."""
    for each in (found, add, remove, replace, lead, switch, upgrade, rewind_clock):
        app.command()(each)


@command(timeout=30.0)
def found(session: Session) -> Result:
    """Form a new cluster from empty brokers that wait.

    A majority of the brokers must be running, or all of them with auto_found=false. They must be empty.
    """
    from holdfast.cli.actions.cluster_waiting import found_when_up

    leader = session.call_unopened(lambda bus: found_when_up(bus, session.timeout))
    text = "the cluster is founded" if leader is None else f"the cluster was founded before; {leader} leads"
    return Result({"founded": leader is None}, text)


@command(timeout=30.0)
def add(
    session: Session,
    brokers: Annotated[
        list[str],
        typer.Argument(
            metavar="ID=HOST:PORT/PEERPORT…",
            help="Each new broker's ID, and the address at which the other brokers reach it.",
        ),
    ],
    *,
    no_wait: NoWait = False,
) -> Result:
    """Add brokers that were started with `holdfast serve --join`.

    A new broker first copies all data. The cluster keeps the number of voters odd, so add brokers in
    pairs. A broker of another site becomes a standby, and does not vote.

    The command waits up to --timeout for brokers that are still starting.
    """
    from holdfast.cli.actions.cluster_waiting import add_when_up
    from holdfast.cli.actions.member_checks import still_to_add

    wanted = _parse(brokers)
    with _connect(session) as bus:
        new = still_to_add(_status(bus), wanted)
        with _reporting_progress(bus, adding=new):
            if new:
                add_when_up(lambda: bus.add_brokers(new), session.timeout)
            for node_id in wanted:
                note(
                    f"{node_id} "
                    f"{'was added and is copying all data' if node_id in new else 'is a member already'}"
                )
            if not no_wait:
                _follow(bus, list(wanted))
    return Result({"added": list(new)})


@command(timeout=30.0)
def replace(session: Session, old: NodeId, new: NewBroker, *, no_wait: NoWait = False) -> Result:
    """Replace a running or lost broker with a new one.

    Start the new broker with `holdfast serve --join` first.
    """
    from holdfast.cli.actions.cluster_waiting import add_when_up
    from holdfast.cli.actions.member_checks import check_names, still_to_add

    wanted = _parse([new])
    if len(wanted) != 1:
        raise typer.BadParameter("name one new broker.", param_hint=_BROKER_HINT)
    ((node_id, (client, peer)),) = wanted.items()
    with _connect(session) as bus:
        status = _status(bus)
        check_names(status, [old])
        is_new = bool(still_to_add(status, wanted))
        begun = any(each.node_id == node_id and each.replaces == old for each in status.members)
        if not is_new and not begun and old not in status.removed:
            raise BrokerExistsError(
                f"{node_id} is a member of this cluster, and does not replace {old}; take {old} out with "
                "`holdfast cluster remove`. Nothing was changed"
            )
        with _reporting_progress(bus, adding=[node_id], removing=[old]):
            if is_new:
                add_when_up(
                    lambda: bus.replace_broker(old, node_id, client=client, peer=peer), session.timeout
                )
                note(f"{node_id} was added and is copying all data; {old} is removed when {node_id} votes")
            else:
                note(f"{node_id} was added in the place of {old} already")
            if not no_wait:
                _follow(bus, [node_id], gone=old)
    return Result({"added": [node_id] if is_new else [], "replaces": old})


@command(timeout=30.0)
def remove(
    session: Session,
    brokers: Annotated[list[str], typer.Argument(metavar="ID…", help="The IDs of the brokers to remove.")],
) -> Result:
    """Remove brokers from the cluster, one at a time.

    The process of a removed broker exits. To shrink from three brokers to one, give two IDs.
    """
    from holdfast.cli.actions.member_checks import fragile_pair, still_to_remove

    with _connect(session) as bus:
        status = _status(bus)
        leaving = still_to_remove(status, brokers)
        for node_id in dict.fromkeys(brokers):
            if node_id not in leaving:
                # The status can show a removal that is not committed yet. Repeat the call, because the leader
                # answers it only after the commit.
                with suppress(UnknownBrokerError):
                    bus.remove_broker(node_id)
                note(f"{node_id} was removed already")
        with _reporting_progress(bus, removing=leaving):
            for node_id in leaving:
                bus.remove_broker(node_id)
                advice = (
                    _KEEP_DATA if node_id in status.unfenced else "its data directory is no longer needed"
                )
                note(f"{node_id} was removed; {advice}")
    for line in fragile_pair(status, without=brokers):
        note(line)
    return Result({"removed": leaving})


@command(timeout=30.0)
def lead(
    session: Session,
    node_id: Annotated[
        str, typer.Argument(metavar="[ID]", help="The new leader. Default: the first broker that is ready.")
    ] = "",
) -> Result:
    """Make another broker the leader, for example before maintenance."""
    with _connect(session) as bus:
        leader = bus.transfer_leadership(node_id)
    return Result({"leader": leader}, f"{leader} leads")


@command(timeout=60.0)
def switch(
    session: Session,
    site: Annotated[str, typer.Argument(metavar="SITE", help="The standby site that takes over.")],
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Switch without asking, even to a smaller site.")
    ] = False,
) -> Result:
    """Make a standby site the active one, without losing a record.

    The former site becomes the standby. A switch that has begun continues if this command is interrupted.
    """

    site = site.strip().lower()
    with _connect(session) as bus:
        if (health := bus.cluster_health(timeout=_STATUS_S)).leader_id is None:
            note(f"a switch needs a leader, and waits for one; {health.problem}")
        try:
            leader = bus.switch_site(site, allow_fewer=yes, timeout=session.timeout)
        except FailedPreconditionError as error:
            if "voters_after" not in error.metadata:
                raise
            what = "reduces the voters from {voters_before} to {voters_after}".format_map(error.metadata)
            confirm(yes, f"the switch {what}", f"The switch {what}. Continue?", "nothing was changed")
            leader = bus.switch_site(site, allow_fewer=True, timeout=session.timeout)
    return Result({"active_site": site, "leader": leader}, f"site {site} is active; {leader} leads")


@command(timeout=30.0)
def upgrade(
    session: Session,
    without: Annotated[
        list[str] | None,
        typer.Option(
            "--without",
            metavar="ID",
            help="Do not wait for this lost broker or absent standby. May be repeated.",
        ),
    ] = None,
) -> Result:
    """Finish an upgrade now, and enable the new release's features.

    After this command, brokers cannot return to the old release. A cluster below feature level 11 rises only
    to that level, from which they can still return to 1.4.
    """
    from holdfast.cli.actions.member_checks import check_names

    with _connect(session) as bus:
        if without:
            check_names(_status(bus), without)
        bus.upgrade_cluster(without=without or ())
        level = bus.status().level
    return Result({"level": level}, f"the cluster is at feature level {level}")


@command(timeout=240.0)
def rewind_clock(session: Session) -> Result:
    """Reset append times after a broker's clock was ahead.

    Correct the clocks of all brokers first. New records then get the current time, and stored records keep
    their append times.
    """
    with _connect(session) as bus:
        bus.rewind_clock()
    return Result({"rewound": True}, "new records are stamped with the leader's wall clock")


def _connect(session: Session) -> SyncClient:
    from holdfast import connect_sync

    addresses, target = find_target(session.endpoints)
    return connect_sync(addresses, context="", timeout=session.timeout, **target.security)


def _parse(texts: list[str]) -> dict[str, tuple[str, str]]:
    """Return the client and the peer address of each broker, by node id."""
    from holdfast.common.members import parse_members

    try:
        members = parse_members(",".join(texts))
    except ConfigurationError as error:
        problem = error.message.removeprefix("members: ")
        raise typer.BadParameter(f"{problem}.", param_hint=_BROKER_HINT) from None
    return {node_id: (member["client"], member["peer"]) for node_id, member in members.items()}


def _status(bus: SyncClient) -> ClusterInfo:
    """Return the leader's view of the members, or the newest one of another broker."""
    health = bus.cluster_health(timeout=_STATUS_S)
    answers = [broker.info for broker in health.brokers if broker.info is not None]
    return health.leader or max(answers, key=lambda info: info.last_log_index)


@contextmanager
def _reporting_progress(
    bus: SyncClient, adding: Collection[str] = (), removing: Collection[str] = ()
) -> Iterator[None]:
    """Say what is done and what is left after Ctrl-C, and after an error in the middle of a change."""
    from holdfast.cli.actions.member_checks import describe_progress

    try:
        yield
    except (KeyboardInterrupt, HoldfastError) as error:
        try:
            status = _status(bus)
        except HoldfastError:
            note("the change may be incomplete; `holdfast cluster status` shows the members")
            raise error from None
        members = {member.node_id for member in status.members}
        if isinstance(error, KeyboardInterrupt):
            note("interrupted; the leader may still finish the step that was in flight")
        elif members.isdisjoint(adding) and members.issuperset(removing):
            raise  # Nothing was changed, and the error says why.
        for line in describe_progress(status, adding, removing):
            note(line)
        raise


def _follow(bus: SyncClient, node_ids: list[str], gone: str = "") -> None:
    """Report the progress of new brokers until each votes or is a standby, and ``gone`` has been removed.

    Raises:
        UnavailableError: one of them cannot be reached any more.
    """

    reported: dict[str, str] = {}
    began = time.monotonic()
    seen = dict.fromkeys(node_ids, began)
    while True:
        leader = bus.cluster_health(timeout=_STATUS_S).leader
        members = {} if leader is None else {member.node_id: member for member in leader.members}
        now = time.monotonic()
        seen |= {node_id: now for node_id in node_ids if node_id not in members or members[node_id].connected}
        for node_id in node_ids:
            if now - seen[node_id] > _UNREACHABLE_S:
                raise UnavailableError(
                    f"the leader has not reached {node_id} for {_UNREACHABLE_S:.0f} s; it is a member, and "
                    "continues when it returns. `holdfast cluster remove` removes it",
                    metadata={"node": node_id},
                )
        states = {node_id: _progress(members, node_id) for node_id in node_ids if node_id in members}
        for node_id, state in states.items():
            if reported.get(node_id) != state and (state != _CATCHES_UP or now - began > _QUIET_S):
                reported[node_id] = state
                note(f"{node_id} {state}")
        settled = all(states.get(node_id, _CATCHES_UP) != _CATCHES_UP for node_id in node_ids)
        if settled and gone not in members:
            return
        time.sleep(_POLL_S)


def _progress(members: Mapping[str, Any], node_id: str) -> str:
    member = members[node_id]
    if not member.learner:
        return "votes"
    if member.standby:
        is_measured = member.connected and member.lag_seconds is not None and not member.lag_is_minimum
        has_caught_up = is_measured and member.match_index and member.lag_seconds < _CAUGHT_UP_S
        return f"has caught up, and stands by in site {member.site}" if has_caught_up else _CATCHES_UP
    voters = sum(not other.learner for other in members.values())
    others = sum(other.learner and other.connected and not other.standby for other in members.values()) - 1
    if not member.connected or not member.match_index or member.lag_entries or member.replaces:
        return _CATCHES_UP
    if voters % 2 == 0 or others:
        return _CATCHES_UP  # It votes in a moment, or as soon as another new broker has caught up.
    return (
        "has all data and stands by: it votes once one more broker is added, for "
        f"{voters + 1} voters survive no more losses than {voters}"
    )
