"""``holdfast auth``: who may do what, and the tokens by which programs show who they are."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any, get_args

import typer

from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_moment, parsing
from holdfast.cli.output.printing import attributes, note, print_json, print_table, say, shown_second
from holdfast.common import identities
from holdfast.errors import InvalidArgumentError
from holdfast.text.durations import relative_us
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
OneIdentity = Annotated[
    str, typer.Argument(metavar="[IDENTITY]", help="Show only this identity.", show_default=False)
]
Action = Annotated[str, typer.Argument(metavar="ACTION", help="The action: publish, consume or manage.")]
Pattern = Annotated[
    str,
    typer.Argument(
        metavar="PATTERN",
        help="A topic or group name, or a pattern in quotes such as 'orders.*'. The prefix 'topic:' or "
        "'group:' limits the grant to that kind. The grant manage '*' allows everything.",
    ),
]
_TIMEOUT = 10.0


@app.command("allow")
def allow(
    identity: Identity,
    action: Action,
    pattern: Pattern,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Allow an identity to publish, consume or manage.

    Example: holdfast auth allow billing publish 'orders.*'
    """
    from holdfast.cli.framework.session import with_client

    with_client(endpoints, lambda bus: bus.allow(identity, _action(action), pattern, timeout=timeout))
    if as_json:
        print_json({"identity": identity, "action": action, "pattern": pattern})
    else:
        say(f"{identity} may {action} {pattern}")


@app.command("allow-worker")
def allow_worker(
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
            help="The dead-letter topic that the handler names, if the group is new or does not have it yet.",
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Give a worker the minimum grants that it needs.

    The worker may join the group, but not change it. If the group exists and only the handler sets options
    such as retry or dead_letter, also run `holdfast auth allow IDENTITY manage group:GROUP`.

    Example: holdfast auth allow-worker billing invoices
    """
    from holdfast.cli.actions.worker_grants import plan_grants
    from holdfast.cli.framework.session import with_client

    async def work(bus: holdfast.Client) -> list[Grant]:
        grants = await plan_grants(bus, identity, group, topics or [], dead_letter, publishes or [], timeout)
        for grant in grants:
            await bus.allow(identity, _action(grant.action), grant.pattern, timeout=timeout)
            if not as_json:
                say(f"{identity} may {grant.action} {grant.pattern}")
        return grants

    given = with_client(endpoints, work)
    if as_json:
        print_json({"grants": given})


@app.command("disallow")
def disallow(
    identity: Identity,
    action: Action,
    pattern: Pattern,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Remove a grant.

    Give the same arguments as for `allow`. Other grants of the identity still apply.
    """
    from holdfast.cli.framework.session import with_client

    async def work(bus: holdfast.Client) -> tuple[list[Grant], bool, str]:
        before = await bus.grants(identity, timeout=timeout)
        await bus.disallow(identity, _action(action), pattern, timeout=timeout)
        if any((grant.action, grant.pattern) == (action, pattern) for grant in before):
            return before, True, ""
        # The settings of the brokers may allow it: no command changes them.
        left = await bus.check_access(identity, _action(action), pattern, timeout=timeout)
        return before, False, f". {left.explanation}" if left.allowed else ""

    before, changed, why = with_client(endpoints, work)
    if as_json:
        print_json({"identity": identity, "action": action, "pattern": pattern, "changed": changed})
    elif changed:
        say(f"{identity} no longer has a grant to {action} {pattern}")
    else:
        has = ", ".join(f"{grant.action} {grant.pattern}" for grant in before) or "none"
        note(f"{identity} had no such grant, so nothing has changed; there are: {has}{why}")


@app.command("list")
def list_grants(
    identity: OneIdentity = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List the grants."""
    from holdfast.cli.framework.session import with_client

    grants = with_client(endpoints, lambda bus: bus.grants(identity, timeout=timeout))
    if as_json:
        print_json({"grants": grants})
    elif grants:
        rows = [[grant.identity, grant.action, grant.pattern] for grant in grants]
        print_table(["IDENTITY", "ACTION", "PATTERN"], rows)
    else:
        note("no grants; add one: holdfast auth allow IDENTITY publish TOPIC")


@app.command("check")
def check(
    identity: Identity,
    action: Action,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="A topic or a group, or '*' for the cluster itself.")
    ],
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Show whether an identity may perform an action, and why.

    The exit code is 1 if the action is not allowed.
    """
    from holdfast.cli.framework.session import with_client

    found = with_client(
        endpoints, lambda bus: bus.check_access(identity, _action(action), name, timeout=timeout)
    )
    if as_json:
        print_json(
            {
                "identity": found.identity,
                "action": action,
                "name": name,
                "allowed": found.allowed,
                "by": found.by,
                "explanation": found.explanation,
            }
        )
    else:
        say(found.explanation)
    if not found.allowed:
        raise typer.Exit(1)


@app.command("whoami")
def whoami(
    endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Show the identity under which the brokers know you."""
    from holdfast.cli.framework.session import with_client

    found = with_client(endpoints, lambda bus: bus.check_access(timeout=timeout))
    if as_json:
        print_json({"identity": found.identity, "explanation": found.explanation})
    else:
        say(found.identity)
        if found.explanation:
            note(found.explanation)


@token_app.command("create")
def create_token(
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Create a token and print it.

    The brokers keep no copy, so save the output: holdfast auth token create billing > token
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.common import tokens

    end = None if expires is None else _parse_end(expires)

    async def work(bus: holdfast.Client) -> str:
        token = await bus.create_token(identity, expires=end, note=purpose, timeout=timeout)
        found = tokens.parse(token)
        assert found is not None
        try:
            if as_json:
                print_json({"token": token, "id": found.id, "identity": identity})
            else:
                print(token)
            sys.stdout.flush()
        except OSError:
            # Nobody has it, on a full disk for example.
            await bus.revoke_token(found.id, timeout=timeout)
            raise
        return found.id

    token_id = with_client(endpoints, work)
    if not as_json:
        note(
            f"anyone with this token acts as {identity}; to revoke it, run: holdfast auth token "
            f"revoke {token_id}"
        )


@token_app.command("list")
def list_tokens(
    identity: OneIdentity = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List the tokens, without their secrets."""
    from holdfast.cli.framework.session import with_client

    found = with_client(endpoints, lambda bus: bus.tokens(identity, timeout=timeout))
    if as_json:
        print_json({"tokens": [_token_as_dict(token) for token in found]})
    elif found:
        print_table(
            ["ID", "IDENTITY", "CREATED", "EXPIRES", "NOTE"],
            [
                [
                    token.id,
                    token.identity,
                    shown_second(token.created_at),
                    shown_second(token.expires_at) or "never",
                    token.note,
                ]
                for token in found
            ],
        )
    else:
        note("no tokens; create one: holdfast auth token create IDENTITY")


@token_app.command("revoke")
def revoke_token(
    token_id: Annotated[
        str, typer.Argument(metavar="ID", help="The ID that `holdfast auth token list` shows.")
    ],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Revoke a token permanently.

    Within a second, all brokers refuse the token and end the calls that use it.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.common import tokens

    if whole := tokens.parse(token_id.strip()):
        token_id = whole.id
    if not tokens.is_id(token_id):
        raise typer.BadParameter(
            f"{token_id!r} is not a token ID, which has 12 characters from a-z and 2-7.", param_hint="'ID'"
        )
    listed = with_client(endpoints, lambda bus: bus.tokens(timeout=timeout))
    found = next((token for token in listed if token.id == token_id), None)
    if found is None:
        # Whoever mistypes the ID of a token that was lost must not take it for revoked.
        raise InvalidArgumentError(f"there is no token {token_id}; `holdfast auth token list` shows all")
    whose = f"the token {token_id} of {found.identity}" + (f" ({found.note})" if found.note else "")
    confirm(
        yes,
        f"this disconnects programs that use {whose}",
        f"Revoke {whose}? Programs that use it are disconnected.",
        "nothing was revoked",
    )
    with_client(endpoints, lambda bus: bus.revoke_token(token_id, timeout=timeout))
    if as_json:
        print_json({"revoked": token_id})
    else:
        say(f"revoked {token_id}")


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
