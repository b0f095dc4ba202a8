"""The tree of commands."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.commands import (
    apply,
    archive,
    asyncapi,
    auth,
    backup,
    changes,
    cluster,
    console,
    consume,
    context,
    cut,
    dead_letter,
    delayed,
    doctor,
    erase,
    export_lost,
    group,
    local,
    publish,
    push,
    quota,
    recover,
    repartition,
    replay,
    route,
    schedule,
    schema,
    security,
    serve,
    table,
    topic,
    transfer,
    vacuum,
    where,
    withdraw,
    worker,
)
from holdfast.cli.framework.arguments import ValuesCommand
from holdfast.cli.framework.options import ContextName

app = typer.Typer(
    name="holdfast",
    help="A fault-tolerant event bus for Python teams.",
    epilog="Start one broker with `holdfast serve`, or three with `holdfast up`.\n\n"
    "A DURATION is a number with ms, s, m, h or d. A TIME is a date such as "
    "2026-07-04T12:00:00Z, or is relative: -15m, +15m or now. Without a sign, 15m means 15 "
    "minutes ago, except for --at and --expires. A POSITION is earliest, latest, a TIME, an "
    "offset, or the output of `holdfast cut`. A group also takes the position that `holdfast group "
    "describe` prints.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode="rich",
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(wanted: bool) -> None:
    if wanted:
        from importlib.metadata import version

        typer.echo(f"holdfast {version('holdfast')}")
        raise typer.Exit


@app.callback()
def _root(
    _version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=_print_version,
            is_eager=True,
            help="Print the version and exit.",
        ),
    ] = False,
    _context: ContextName = "",
) -> None:
    pass


_BROKERS, _DATA, _STATE = "Brokers", "Records", "Cluster, topics and groups"
_SAFETY = "Backups"
_SECURITY = "Security"
app.command("serve", rich_help_panel=_BROKERS)(serve.serve)
app.command("up", rich_help_panel=_BROKERS)(local.up)
app.command("down", rich_help_panel=_BROKERS)(local.down)
app.command("console", rich_help_panel=_BROKERS)(console.console)
app.command("publish", cls=ValuesCommand, rich_help_panel=_DATA)(publish.publish)
app.command("replay", rich_help_panel=_DATA)(replay.replay)
app.command("cut", rich_help_panel=_DATA)(cut.cut)
app.command("table", rich_help_panel=_DATA)(table.table)
app.command("consume", rich_help_panel=_DATA)(consume.consume)
app.command("run", rich_help_panel=_DATA)(worker.run)
app.command("push", rich_help_panel=_DATA)(push.push)
app.add_typer(backup.app, name="backup", rich_help_panel=_SAFETY)
app.command("restore", rich_help_panel=_SAFETY)(backup.restore)
app.command("recover", rich_help_panel=_SAFETY)(recover.recover)
app.command("export-lost", rich_help_panel=_SAFETY)(export_lost.export_lost)
app.command("vacuum", rich_help_panel=_BROKERS)(vacuum.vacuum)
app.command("export", rich_help_panel=_DATA)(transfer.export_topic)
app.command("import", rich_help_panel=_DATA)(transfer.import_topic)
app.command("erase", rich_help_panel=_DATA)(erase.erase)
app.command("withdraw", rich_help_panel=_DATA)(withdraw.withdraw)
app.command("where", rich_help_panel=_DATA)(where.where)
app.add_typer(delayed.app, name="delayed", rich_help_panel=_DATA)
app.add_typer(schedule.app, name="schedule", rich_help_panel=_DATA)
app.command("apply", rich_help_panel=_STATE)(apply.apply)
app.command("asyncapi", rich_help_panel=_STATE)(asyncapi.asyncapi)
app.command("changes", rich_help_panel=_STATE)(changes.changes)
app.command("doctor", rich_help_panel=_STATE)(doctor.doctor)
app.add_typer(topic.app, name="topic", rich_help_panel=_STATE)
app.add_typer(group.app, name="group", rich_help_panel=_STATE)
app.add_typer(schema.app, name="schema", rich_help_panel=_STATE)
app.add_typer(route.app, name="route", rich_help_panel=_STATE)
app.add_typer(repartition.app, name="repartition", rich_help_panel=_STATE)
app.add_typer(cluster.app, name="cluster", rich_help_panel=_STATE)
app.add_typer(context.app, name="context", rich_help_panel=_STATE)
app.add_typer(dead_letter.app, name="dead-letter", rich_help_panel=_STATE)
app.add_typer(archive.app, name="archive", rich_help_panel=_STATE)
app.add_typer(quota.app, name="quota", rich_help_panel=_STATE)
app.add_typer(auth.app, name="auth", rich_help_panel=_SECURITY)
app.add_typer(security.app, name="security", rich_help_panel=_SECURITY)
