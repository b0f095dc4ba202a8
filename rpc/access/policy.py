"""Whether the caller of a call may do something, by the grants that this node knows."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Literal, NamedTuple, Protocol

from holdfast.cluster.state.access_view import Grant, Kind, Rules, read_grants
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.errors import HoldfastError, PermissionDeniedError, UnauthenticatedError
from holdfast.identities import ANONYMOUS
from holdfast.rpc.access.confirming import Confirmation
from holdfast.rpc.access.refusals import Refusals
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.settings import Auth
from holdfast.storage.port import Store

Action = Literal["publish", "consume", "manage"]
#: How long grants may take to be shown by this node's store, seconds.
_CATCH_UP_S = 5.0
#: What grants call the cluster itself.
CLUSTER = "*"
#: For callers who came in by a port that asks for nothing, or with nothing to show.
_PROOFS = "Tokens count at the port 2 above the one for plain text, certificates at the port 3 above it"
#: For who has set auth.required too early.
_NO_ADMINISTRATOR = "Nobody is an administrator yet: name one in the brokers' setting auth.admins"


class Need(NamedTuple):
    """Something a caller has to be allowed.

    Attributes:
        action: None: anything at all, so that it may see the name.
    """

    action: Action | None
    kind: Kind
    name: str


#: Of brokers, members, backups, grants and tokens.
ADMINISTER = Need("manage", "cluster", CLUSTER)
#: Brokers alone write the trail of who changed what.
WRITE_TRAIL = Need("publish", "topic", AUDIT_TOPIC)


class Permissions(Protocol):
    """What services ask before they do something."""

    @property
    def required(self) -> bool:
        """Whether anything is ever refused."""
        ...

    @property
    def knows_caller(self) -> bool:
        """Whether the caller has proved who it is, or has a grant as one who has not."""
        ...

    def may(self, need: Need) -> bool:
        """Whether the caller may do something, by what this node knows now."""
        ...

    def may_publish(self, topic: str) -> bool:
        """The same for the hot path of publishing."""
        ...

    async def catch_up(self) -> None:
        """Return when ``may`` knows the grants that this node's store shows.

        Raises:
            DeadlineExceededError: the store is far behind.
        """
        ...

    async def demand(self, needs: Iterable[Need]) -> None:
        """Return when the caller may do all of this, and remember for an open call that it has to.

        Raises:
            PermissionDeniedError, UnauthenticatedError: it may not; the missing grant is named.
            HoldfastError: no leader says whether a newer grant allows it.
        """
        ...


class Everything:
    """Everybody may do everything: a broker without ``auth.required``."""

    required = False
    knows_caller = True

    def may(self, need: Need) -> bool:
        return True

    def may_publish(self, topic: str) -> bool:
        return True

    async def catch_up(self) -> None:
        return

    async def demand(self, needs: Iterable[Need]) -> None:
        return


EVERYTHING: Permissions = Everything()


class Held:
    """What an open call needs for as long as it lasts.

    Attributes:
        again: works out anew what it needs, where that may change under it.
    """

    __slots__ = ("again", "needs")

    def __init__(self) -> None:
        self.needs: set[Need] = set()
        self.again: Callable[[], Iterable[Need]] | None = None


#: Of the call that this task serves; None: it does not last.
HELD: ContextVar[Held | None] = ContextVar("holdfast_held", default=None)


class Policy:
    """Decides by grants; event loop only. Whoever hears of a change calls ``catch_up``.

    Args:
        store: read when grants have changed.
        bridge: tells when that is.
        auth: the settings.
        refusals: hears of each; None: nobody does.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        auth: Auth,
        refusals: Refusals | None = None,
    ) -> None:
        self.required = auth.required
        self._store = store
        self._bridge = bridge
        self._confirmation = Confirmation(bridge)
        self.refusals = refusals
        #: By the settings.
        self.administrators = tuple(filter(None, map(str.strip, auth.admins.split(","))))
        self._rules: Rules | None = None
        #: The log index of the change that they hold.
        self._index = -1
        self._reading = asyncio.Lock()

    @property
    def rules(self) -> Rules:
        """All grants, with those that the settings make, as they were read last."""
        if self._rules is None:
            self._rules = self._read()
        return self._rules

    async def catch_up(self) -> None:
        """See ``Permissions``."""
        async with self._reading:
            while self._index != (index := self._bridge.progress.access_index):
                await self._bridge.wait_applied(index, _CATCH_UP_S)
                # There may be a hundred thousand: publishes go on meanwhile.
                self._rules = await asyncio.to_thread(self._read)
                self._index = index

    def _read(self) -> Rules:
        with self._store.read() as reader:
            grants = read_grants(reader)
        return Rules([*grants, *(Grant(each, "manage", CLUSTER) for each in self.administrators)])

    @property
    def knows_caller(self) -> bool:
        """See ``Permissions``."""
        return not self.required or bool(CALLER.get().known_by) or self.rules.knows(ANONYMOUS)

    def may(self, need: Need) -> bool:
        """See ``Permissions``."""
        return not self.required or self.allows(CALLER.get().identity, need)

    def may_publish(self, topic: str) -> bool:
        """See ``Permissions``."""
        if not self.required:
            return True
        allowed = self.rules.allows(CALLER.get().identity, "publish", "topic", topic) is not None
        return allowed and topic != AUDIT_TOPIC

    def allows(self, identity: str, need: Need) -> bool:
        """Whether somebody may do something."""
        rules = self.rules
        if need == WRITE_TRAIL:
            return False
        if need.action is None:
            return rules.allows_some(identity, need.kind, need.name)
        return rules.allows(identity, need.action, need.kind, need.name) is not None

    async def demand(self, needs: Iterable[Need]) -> None:
        """See ``Permissions``."""
        if not self.required:
            return
        needs = tuple(needs)
        if not all(map(self.may, needs)):
            # A grant that was given through another broker counts here at once.
            await self._confirmation.wait()
            await self.catch_up()
            missing = next((need for need in needs if not self.may(need)), None)
            if missing is not None:
                error = refusal(CALLER.get().identity, missing)
                if not self.rules.has_administrator:
                    error = type(error)(f"{error.message}. {_NO_ADMINISTRATOR}", metadata=error.metadata)
                if self.refusals is not None:
                    self.refusals.hear(error)
                raise error
        held = HELD.get()
        if held is not None:
            held.needs.update(needs)


def refusal(identity: str, need: Need) -> HoldfastError:
    """What a caller is told that may not do something: the missing grant, and the command that gives it."""
    if need == WRITE_TRAIL:
        return PermissionDeniedError(
            f"only the brokers write to {AUDIT_TOPIC}",
            metadata={"identity": identity, "action": "publish", "resource": AUDIT_TOPIC},
        )
    action = need.action or "consume"
    preposition = " to" if action == "publish" else ""
    what = {"cluster": "the cluster", "group": f"group {need.name[:256]}", "topic": need.name[:256]}[
        need.kind
    ]
    command = shlex.join(("holdfast", "auth", "allow", identity, action, need.name[:256]))
    facts = {"identity": identity, "action": action, "resource": need.name[:256]}
    if identity == ANONYMOUS:
        return UnauthenticatedError(
            f"callers who do not show who they are may not {action}{preposition} {what}. {_PROOFS}. "
            f"An administrator can allow it to everybody: {command}",
            metadata=facts,
        )
    return PermissionDeniedError(
        f"{identity} may not {action}{preposition} {what}; an administrator can allow it: {command}",
        metadata=facts,
    )
