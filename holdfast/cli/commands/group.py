"""``holdfast group``: list, describe, create, update and delete consumer groups."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.commands import group_lag, group_records, group_replay, group_resolve
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.setting_options import parse_options, setting_options
from holdfast.cli.framework.times import parsing
from holdfast.cli.output.printing import note, print_json, print_table, say
from holdfast.errors import FailedPreconditionError, PermissionDeniedError, UnavailableError
from holdfast.settings.group_rules import split_backoff, with_changes
from holdfast.settings.groups import GROUP_SETTINGS

if TYPE_CHECKING:
    from holdfast import GroupDiagnosis, GroupInfo

app = typer.Typer(
    help="Manage consumer groups, their positions and their retries.",
    no_args_is_help=True,
)
app.add_typer(group_replay.app, name="replay")


Name = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")]
Backoff = Annotated[
    str | None,
    typer.Option(
        "--backoff",
        metavar="FIRST..LONGEST",
        help="Set --first-backoff and --max-backoff: a range such as 1s..60s, or a fixed delay such as 5s.",
    ),
]
_TIMEOUT = 10.0


@app.command("list")
def list_groups(
    lag: Annotated[bool, typer.Option("--lag", help="Also show each group's lag.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List the groups."""
    from holdfast.cli.commands.group_lag import totals
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import as_dict, list_row

    async def ask(bus: Any) -> tuple[list[GroupInfo], dict[str, tuple[int, str]]]:
        return await bus.groups(timeout=timeout), totals(await bus.lag(timeout=timeout)) if lag else {}

    groups, behind = with_client(endpoints, ask)
    none = (0, "-")
    if as_json:
        more = {group.name: {"lag": behind.get(group.name, none)[0]} if lag else {} for group in groups}
        print_json({"groups": [as_dict(group) | more[group.name] for group in groups]})
    elif groups:
        columns = ["GROUP", "READS", "SEMANTICS", "ORDERING", "ATTEMPTS", "DEAD LETTERS"]
        rows = [[*list_row(group), *(behind.get(group.name, none) if lag else ())] for group in groups]
        print_table([*columns, *(("LAG", "BEHIND") if lag else ())], rows)
    else:
        note("no groups yet; create one: holdfast group create NAME --topic TOPIC")


@app.command("describe")
def describe(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Show a group's definition, members and partitions.

    The output also says whether more workers would help.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show
    from holdfast.operations.disks import of_slow_leader

    async def ask(bus: Any) -> tuple[GroupInfo, GroupDiagnosis | None]:
        group = await bus.group(name, timeout=timeout)
        try:
            for slow in of_slow_leader(await bus.cluster_health()):
                (note if as_json else say)(f"{slow.title}. {slow.advice} Run: {slow.command}")
        except (PermissionDeniedError, UnavailableError) as error:
            note(f"the leader's disk was not checked: {error.message}")
        try:
            return group, await bus.diagnose_group(name, timeout=timeout)
        except (FailedPreconditionError, PermissionDeniedError):
            # Brokers of an earlier release, or a caller who may not consume: the rest can be shown.
            return group, None

    group, diagnosis = with_client(endpoints, ask)
    show(group, as_json, diagnosis)


@app.command("create")
@setting_options(GROUP_SETTINGS, creates=True)
def create(
    name: Name,
    backoff: Backoff = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
    **given: Any,
) -> None:
    """Create a group.

    The command also succeeds if the group exists with the same definition.
    """
    if not given["topics"] and not given["patterns"]:
        raise typer.BadParameter("a group needs a topic: give --topic or --pattern.")
    settings = _parse(given, backoff)
    from holdfast import GroupDefinition
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show

    definition = with_changes(GroupDefinition(), settings)
    show(with_client(endpoints, lambda bus: bus.create_group(name, definition, timeout=timeout)), as_json)


@app.command("update")
@setting_options(GROUP_SETTINGS, creates=False)
def update(
    name: Name,
    backoff: Backoff = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
    **given: Any,
) -> None:
    """Change a group's definition.

    The change applies immediately, also to connected members. Options that you omit keep their values.
    """
    changes = _parse(given, backoff)
    if not changes:
        raise typer.BadParameter(
            "nothing to change: give --topic, --attempts, --backoff, --dead-letter or another option."
        )
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show
    from holdfast.common.redefining import retry_if_redefined

    async def update(bus: Any) -> Any:
        return await retry_if_redefined(lambda: _update(bus, name, changes, timeout))

    show(with_client(endpoints, update), as_json)


@app.command("delete")
def delete(
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Delete a group with its positions and pending retries.

    The group must have no members.
    """
    confirm(
        yes,
        f"this deletes group {name} with its positions",
        f"Delete group {name} with its positions?",
        "nothing was deleted",
    )
    from holdfast.cli.framework.session import with_client

    with_client(endpoints, lambda bus: bus.delete_group(name, timeout=timeout))
    if as_json:
        print_json({"deleted": name})
    else:
        say(f"deleted {name}")


app.command("seek")(group_records.seek)
app.command("retries")(group_records.retries)
app.command("retry")(group_resolve.retry)
app.command("dead-letter")(group_resolve.dead_letter)
app.command("discard")(group_resolve.discard)
app.command("restore")(group_records.restore)
app.command("lag")(group_lag.lag)


async def _update(bus: Any, name: str, changes: dict[str, Any], timeout: float) -> Any:
    # A definition is replaced as a whole; what is not named is sent as it stands.
    group = await bus.group(name, timeout=timeout)
    if group.definition is None:
        raise FailedPreconditionError(
            f"group {name!r} was never defined; define it: holdfast group create {name} --topic TOPIC"
        )
    old, new = group.definition, with_changes(group.definition, changes)
    updated = await bus.put_group(name, new, replaces=group.revision, timeout=timeout)
    dropped = sorted({*old.topics, *old.patterns} - {*new.topics, *new.patterns})
    if dropped:
        note(f"{name} no longer reads {', '.join(dropped)}: --topic and --pattern replace the whole list")
    for setting in GROUP_SETTINGS.values():
        before, after = (setting.format(setting.value_in(each)) for each in (old, new))
        if setting.name not in changes and before != after:
            note(f"this also changed {setting.option} from {before} to {after}")
    return updated


def _parse(given: dict[str, Any], backoff: str | None) -> dict[str, Any]:
    """Return the settings that were given, by their names in Python."""
    values = parse_options(GROUP_SETTINGS.values(), given)
    # A group needs a source, so without a pattern "none" can only be a topic's name.
    if given["topics"] == ["none"] and given["patterns"]:
        values["topics"] = ()
    if backoff is not None:
        with parsing("--backoff"):
            for name, text in split_backoff(backoff).items():
                if name in values:
                    raise ValueError(f"it cannot be combined with {GROUP_SETTINGS[name].option}")
                values[name] = GROUP_SETTINGS[name].parse(text)
    return values
