"""Calls that last: they end when the caller may not make them any more."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Iterator
from contextlib import contextmanager

from holdfast.cluster.results import Progress
from holdfast.errors import HoldfastError, UnauthenticatedError
from holdfast.rpc.access.certified import CallerCertificates, Shown
from holdfast.rpc.access.policy import HELD, Held, Policy, refusal
from holdfast.rpc.access.tokens import TokenBook
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import CALLER, Caller
from holdfast.rpc.node.handlers import Context
from holdfast.rpc.node.status import end_call

logger = logging.getLogger(__name__)

#: Open calls are checked for expired or revoked tokens and certificates at this interval.
_LOOK_S = 0.5
#: One check in this many also compares each member's grants with its group's current definition.
_GROUPS = 10


class _Open:
    """Holds a call that is being served."""

    __slots__ = ("caller", "context", "held", "shown", "task")

    def __init__(self, context: Context, caller: Caller, held: Held, shown: Shown | None) -> None:
        self.shown = shown
        self.context = context
        self.caller = caller
        self.held = held
        self.task = asyncio.current_task()


class OpenCalls:
    """Watches a server's long-lived calls, from ``start`` on. Use it only on the event loop."""

    def __init__(
        self, bridge: EngineBridge, policy: Policy, tokens: TokenBook, certificates: CallerCertificates | None
    ) -> None:
        self._certificates = certificates
        self._bridge = bridge
        self._policy = policy
        self._tokens = tokens
        self._calls: set[_Open] = set()
        self._access_index = bridge.progress.access_index
        self._changed = asyncio.Event()
        self._unlisten = bridge.listen(self._on_progress)
        self._task: asyncio.Task[None] | None = None
        self._ending: set[asyncio.Task[None]] = set()

    @contextmanager
    def watch(self, context: Context) -> Iterator[None]:
        """Watch a call while the block runs, and end the call if its caller loses a permission."""
        held = Held()
        HELD.set(held)
        shown = None if self._certificates is None else self._certificates.shown(context.auth_context())
        call = _Open(context, CALLER.get(), held, shown)
        self._calls.add(call)
        try:
            yield
        finally:
            self._calls.discard(call)

    def start(self) -> None:
        """Begin to look."""
        self._task = asyncio.create_task(self._run(), name="holdfast-open-calls")

    async def close(self) -> None:
        """Look no more; the calls go on."""
        self._unlisten()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        await asyncio.gather(*self._ending, return_exceptions=True)

    def _on_progress(self, progress: Progress) -> None:
        if progress.access_index != self._access_index:
            self._access_index = progress.access_index
            self._changed.set()

    async def _run(self) -> None:
        for look in itertools.count():
            try:
                self._look(changed=await self._wait(), defined_anew=look % _GROUPS == 0)
            except HoldfastError as error:
                # The next check reads the same rows again.
                logger.warning(
                    "open calls could not be checked: %s; restart this broker if this continues", error
                )
                self._changed.set()
                await asyncio.sleep(_LOOK_S)
            except Exception:
                # Keep the loop running after a bug, or calls with revoked tokens would stay open.
                logger.exception("open calls could not be checked; please report this traceback")
                self._changed.set()
                await asyncio.sleep(_LOOK_S)

    def _look(self, *, changed: bool, defined_anew: bool) -> None:
        """End the calls that may not go on."""
        if self._policy.refusals is not None:
            self._policy.refusals.look()
        for call in list(self._calls):
            error = self._fault(call, changed=changed, defined_anew=defined_anew)
            if error is not None:
                self._calls.discard(call)
                if self._policy.refusals is not None:
                    self._policy.refusals.hear(error)
                task = asyncio.create_task(end_call(call.task, call.context, error))
                self._ending.add(task)
                task.add_done_callback(self._ending.discard)

    async def _wait(self) -> bool:
        """Wait for the next look; True: grants or tokens have changed, and can be read."""
        try:
            async with asyncio.timeout(_LOOK_S):
                await self._changed.wait()
        except TimeoutError:
            return False
        self._changed.clear()
        try:
            await self._policy.catch_up()
        except HoldfastError:
            self._changed.set()
            await asyncio.sleep(_LOOK_S)
        return True

    def _fault(self, call: _Open, *, changed: bool, defined_anew: bool) -> HoldfastError | None:
        """Return the error that must end a call, or None if the call may continue.

        Args:
            changed: grants or tokens may have changed.
            defined_anew: groups may have been redefined.
        """
        caller = call.caller
        if self._certificates is not None and (error := self._certificates.refusal(call.shown)):
            return error
        if self._tokens.has_expired(caller):
            return UnauthenticatedError(f"the token of {caller.identity} has expired during the call")
        if caller.token:
            if self._tokens.offline:
                return self._tokens.cut_off()
            if changed and self._tokens.is_revoked(caller):
                return UnauthenticatedError(f"token {caller.token} was revoked during the call")
        if self._policy.refuses and (changed or (defined_anew and call.held.again is not None)):
            if call.held.again is not None:
                call.held.needs = set(call.held.again())
            allows = self._policy.allows
            missing = next((need for need in call.held.needs if not allows(caller.identity, need)), None)
            if missing is not None:
                return refusal(caller.identity, missing)
        return None
