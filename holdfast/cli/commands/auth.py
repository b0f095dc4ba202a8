"""Defines ``holdfast auth``, which manages grants and the tokens that identify programs."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any, get_args

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import Yes
from holdfast.cli.framework.times import parse_moment, parsing
from holdfast.cli.output.printing import attributes, shown_second
from holdfast.cli.output.results import Note, Result, Table
from holdfast.common import identities
from holdfast.errors import InvalidArgumentError
from holdfast.text.durations import relative_us
from holdfast.text.secret_values import looks_like_secret
from holdfast.text.time_text import moment

if TYPE_CHECKING:
    import holdfast
    from holdfast import Grant, TokenInfo

app = typer.Typer(no_args_is_help=True, help="Manage grants and tokens.")
token_app = typer.Typer(no_args_is_help=True, help="Create, list and revoke tokens.")
app.add_typer(token_app, name="token")

Identity = Annotated[
    str, typer.Argument(metavar="IDENTITY", help="The name in a certificate or token, or 'anonymous'.")
]
OneIdentity = Annotated[str, typer.Argument(metavar="[IDENTITY]", help="Show only this identity.")]
Action = Annotated[
    str, typer.Argument(metavar="ACTION", help="The action: view, publish, consume or manage.")
]
Pattern = Annotated[
    str,
    typer.Argument(
        metavar="PATTERN",
        help="A topic or group name, or a pattern in quotes such as 'orders.*'. The prefix 'topic:' or "
        "'group:' limits the grant to that kind. Granting manage on '*' allows everything.",
    ),
]


@command(app, "allow")
def allow(session: Session, identity: Identity, action: Action, pattern: Pattern) -> Result:
    """Allow an identity to view, publish, consume or manage.

    Example: holdfast auth allow billing publish 'orders.*'
    """
    session.call(lambda bus: bus.allow(identity, _action(action), pattern, timeout=session.timeout))
    return Result(
        {"identity": identity, "action": action, "pattern": pattern}, f"{identity} may {action} {pattern}"
    )


@command(app, "allow-worker")
def allow_worker(
    session: Session,
    identity: Identity,
    group: Annotated[str, typer.Argument(metavar="GROUP", help="The group that the worker joins.")],
    topics: Annotated[
        list[str] | None,
        typer.Option(
            "--topic",
            metavar="TOPIC",
            help="A topic that the worker reads. May be repeated. Default: the topics of the group.",
        ),
    ] = None,
    dead_letter: Annotated[
        str,
        typer.Option(
            "--dead-letter",
            metavar="TOPIC",
            help="The handler's dead-letter topic. Give it unless the group's definition already names it.",
        ),
    ] = "",
    publishes: Annotated[
        list[str] | None,
        typer.Option(
            "--publish",
            metavar="TOPIC",
            help="A topic that the worker's handlers publish to. May be repeated.",
        ),
    ] = None,
) -> Result:
    """Give a worker the minimum grants that it needs.

    The worker may join the group, but not change it. If the handler must change options of an existing group,
    such as retry or dead_letter, also run `holdfast auth allow IDENTITY manage group:GROUP`.

    Example: holdfast auth allow-worker billing invoices
    """
    from holdfast.cli.actions.worker_grants import plan_grants

    async def work(bus: holdfast.Client) -> list[Grant]:
        grants = await plan_grants(
            bus, identity, group, topics or [], dead_letter, publishes or [], session.timeout
        )
        for grant in grants:
            await bus.allow(identity, _action(grant.action), grant.pattern, timeout=session.timeout)
            # Each grant is printed at once, because a later one may fail.
            Result([], f"{identity} may {grant.action} {grant.pattern}").print()
        return grants

    return Result({"grants": session.call(work)})


@command(app, "disallow")
def disallow(session: Session, identity: Identity, action: Action, pattern: Pattern) -> Result:
    """Remove a grant.

    Give the same arguments as for `allow`. Other grants of the identity still apply.
    """

    async def work(bus: holdfast.Client) -> tuple[list[Grant], bool, str]:
        before = await bus.grants(identity, timeout=session.timeout)
        await bus.disallow(identity, _action(action), pattern, timeout=session.timeout)
        if any((grant.action, grant.pattern) == (action, pattern) for grant in before):
            return before, True, ""
        # There was no such grant. Tell the user if the action is still allowed, for example by the brokers'
        # settings, which no command can change.
        left = await bus.check_access(identity, _action(action), pattern, timeout=session.timeout)
        return before, False, f". {left.explanation}" if left.allowed else ""

    before, changed, why = session.call(work)
    facts = {"identity": identity, "action": action, "pattern": pattern, "changed": changed}
    if changed:
        return Result(facts, f"{identity} no longer has a grant to {action} {pattern}")
    has = ", ".join(f"{grant.action} {grant.pattern}" for grant in before) or "none"
    return Result(facts, Note(f"{identity} had no such grant, so nothing has changed; there are: {has}{why}"))


@command(app, "list")
def list_grants(session: Session, identity: OneIdentity = "") -> Result:
    """List the grants."""
    grants = session.call(lambda bus: bus.grants(identity, timeout=session.timeout))
    rows = [[grant.identity, grant.action, grant.pattern] for grant in grants]
    empty = "no grants; add one: holdfast auth allow IDENTITY publish TOPIC"
    return Result({"grants": grants}, Table(["IDENTITY", "ACTION", "PATTERN"], rows, empty))


@command(app, "check")
def check(
    session: Session,
    identity: Identity,
    action: Action,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="A topic or a group, or '*' for the cluster itself.")
    ],
) -> Result:
    """Show whether an identity may perform an action, and why.

    The exit code is 1 if the action is not allowed.
    """
    found = session.call(
        lambda bus: bus.check_access(identity, _action(action), name, timeout=session.timeout)
    )
    asked = {"identity": found.identity, "action": action, "name": name}
    facts = asked | attributes(found, "allowed by explanation")
    return Result(facts, found.explanation, exit_code=0 if found.allowed else 1)


@command(app, "whoami")
def whoami(session: Session) -> Result:
    """Show the identity under which the brokers know you."""
    found = session.call(lambda bus: bus.check_access(timeout=session.timeout))
    explanation = Note(found.explanation) if found.explanation else None
    return Result(attributes(found, "identity explanation"), found.identity, explanation)


@command(token_app, "create")
def create_token(
    session: Session,
    identity: Annotated[
        str,
        typer.Argument(
            metavar="IDENTITY", help="The identity that the token authenticates. Grants refer to this name."
        ),
    ],
    expires: Annotated[
        str | None,
        typer.Option(
            "--expires",
            metavar="DURATION|TIME",
            help="When the token expires, such as 90d or 2030-01-31. Default: never.",
        ),
    ] = None,
    purpose: Annotated[
        str, typer.Option("--note", metavar="TEXT", help="A note about the token's purpose.")
    ] = "",
) -> Result:
    """Create a token and print it.

    The brokers keep no copy, so save the output: holdfast auth token create billing > token
    """
    from holdfast.common import tokens

    end = None if expires is None else _parse_end(expires)

    async def work(bus: holdfast.Client) -> str:
        token = await bus.create_token(identity, expires=end, note=purpose, timeout=session.timeout)
        found = tokens.parse(token)
        assert found is not None
        try:
            Result({"token": token, "id": found.id, "identity": identity}, token).print()
            sys.stdout.flush()
        except OSError:
            # Revoke the token, because nobody has received it (for example, the disk was full).
            await bus.revoke_token(found.id, timeout=session.timeout)
            raise
        return found.id

    revoke = f"holdfast auth token revoke {session.call(work)}"
    return Result([], Note(f"anyone with this token acts as {identity}; to revoke it, run: {revoke}"))


@command(token_app, "list")
def list_tokens(session: Session, identity: OneIdentity = "") -> Result:
    """List the tokens, without their secrets."""
    found = session.call(lambda bus: bus.tokens(identity, timeout=session.timeout))
    columns = ["ID", "IDENTITY", "CREATED", "EXPIRES", "NOTE"]
    rows = [
        [it.id, it.identity, shown_second(it.created_at), shown_second(it.expires_at) or "never", it.note]
        for it in found
    ]
    empty = "no tokens; create one: holdfast auth token create IDENTITY"
    return Result({"tokens": [_token_as_dict(token) for token in found]}, Table(columns, rows, empty))


@command(token_app, "revoke")
def revoke_token(
    session: Session,
    token_id: Annotated[
        str, typer.Argument(metavar="ID", help="The ID that `holdfast auth token list` shows.")
    ],
    yes: Yes = False,
) -> Result:
    """Revoke a token permanently.

    Within a second, all brokers refuse the token and end the calls that use it.
    """
    from holdfast.common import tokens

    if whole := tokens.parse(token_id.strip()):
        token_id = whole.id
    if not tokens.is_id(token_id):
        shown = "the value" if looks_like_secret(token_id) else repr(token_id)
        raise typer.BadParameter(
            f"{shown} is not a token ID, which has 12 characters from a-z and 2-7.", param_hint="'ID'"
        )
    listed = session.call(lambda bus: bus.tokens(timeout=session.timeout))
    found = next((token for token in listed if token.id == token_id), None)
    if found is None:
        # A user who mistypes the ID of a leaked token must not believe that it is revoked.
        raise InvalidArgumentError(f"there is no token {token_id}; `holdfast auth token list` shows all")
    whose = f"the token {token_id} of {found.identity}" + (f" ({found.note!r})" if found.note else "")
    confirm(
        yes,
        f"this disconnects programs that use {whose}",
        f"Revoke {whose}? Programs that use it are disconnected.",
        "nothing was revoked",
    )
    session.call(lambda bus: bus.revoke_token(token_id, timeout=session.timeout))
    return Result({"revoked": token_id}, f"revoked {token_id}")


def _action(text: str) -> Any:
    if text not in get_args(identities.Action):
        raise typer.BadParameter(
            f"an action is {', '.join(get_args(identities.Action))}, not {text!r}.", param_hint="'ACTION'"
        )
    return text


def _parse_end(text: str) -> datetime | timedelta:
    with parsing("--expires"):
        if (distance := relative_us(text, future=True)) is not None:
            return timedelta(microseconds=distance)
    return moment(parse_moment(text, "--expires"))


def _token_as_dict(token: TokenInfo) -> dict[str, Any]:
    times = {"created_at": shown_second(token.created_at), "expires_at": shown_second(token.expires_at)}
    return attributes(token, "id identity") | times | {"note": token.note}
