"""Finds the owner of a caller's token, and checks that the token is still valid."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable

from holdfast.cluster.ports import Clock
from holdfast.cluster.results import Progress
from holdfast.cluster.state.access_view import read_token
from holdfast.common import tokens
from holdfast.errors import UnauthenticatedError, UnavailableError
from holdfast.rpc.access.confirming import Confirmation
from holdfast.rpc.access.openid import Issuer
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import Caller, Port
from holdfast.storage.port import Store
from holdfast.v1 import log_pb2

#: At most this many tokens are cached.
_MOST = 10_000


class TokenBook:
    """Checks tokens against those that this broker knows. Use it only on the event loop.

    Args:
        offline_s: the seconds without a leader after which tokens are refused, as they may be revoked.
        issuer: an issuer whose tokens are accepted beside those of the cluster, or None.
        on_expired: hears the identity of each caller that shows an expired stored token with its secret.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        clock: Clock,
        offline_s: float,
        issuer: Issuer | None = None,
        on_expired: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._on_expired = on_expired
        self._issuer = issuer
        self._store = store
        self._bridge = bridge
        self._confirmation = Confirmation(bridge)
        self._clock = clock
        self._offline_s = offline_s
        #: This caches the caller for the hash of each presented token.
        self._callers: dict[bytes, Caller] = {}
        self._issued: dict[bytes, Caller] = {}
        self._seen = -1
        #: No leader has been known since this monotonic time.
        self._lost_at: float | None = None
        #: If true, this node knows of every token that was revoked while the node was offline.
        self._confirmed = False
        self._unlisten = bridge.listen(self._on_progress)
        self._on_progress(bridge.progress)

    @property
    def offline(self) -> bool:
        """Tell whether the broker has had no leader for so long that it refuses tokens."""
        return self._lost_at is not None and self._clock.monotonic() - self._lost_at >= self._offline_s

    async def identify(self, text: str) -> Caller:
        """Give the caller who shows a token.

        Raises:
            UnauthenticatedError: it does not count; says why.
            UnavailableError: this broker cannot tell, another one may.
        """
        if self._issuer is not None and not text.startswith(tokens.PREFIX):
            return await self._by_issuer(self._issuer, text)
        if self.offline:
            raise self.cut_off()
        if not self._confirmed:
            await self._confirmation.wait()
            self._confirmed = True
        if self._bridge.progress.access_index != self._seen:
            self._callers.clear()
            progress = self._bridge.progress
            self._seen = progress.access_index if progress.visible_index >= progress.access_index else -1
        key = hashlib.sha256(text.encode()).digest()
        caller = self._callers.get(key)
        if caller is None:
            caller = await self._find(text)
            if len(self._callers) >= _MOST:
                self._callers.clear()
            if self._seen >= 0:
                self._callers[key] = caller
        if self.has_expired(caller):
            self._on_expired(caller.identity)
            raise UnauthenticatedError(
                f"token {caller.token} has expired; ask an administrator for another one"
            )
        return caller

    async def _by_issuer(self, issuer: Issuer, text: str) -> Caller:
        """Identify a caller by a token of the issuer. Such a token is valid until it expires."""
        key = hashlib.sha256(text.encode()).digest()
        caller = self._issued.get(key)
        if caller is None or self.has_expired(caller):
            caller = await issuer.identify(text)
            if len(self._issued) >= _MOST:
                self._issued.clear()
            self._issued[key] = caller
        return caller

    def has_expired(self, caller: Caller) -> bool:
        """Tell whether a caller's token has expired."""
        return 0 < caller.expires_at_us <= self._clock.wall_us()

    def is_revoked(self, caller: Caller) -> bool:
        """Tell whether a caller's token has been revoked."""
        with self._store.read() as reader:
            return read_token(reader, caller.token) is None

    def cut_off(self) -> UnavailableError:
        """Return the error for callers with a token, while this broker may have missed a revocation."""
        return UnavailableError(
            f"this broker has not heard from the cluster's leader for {self._offline_s:g} s, and accepts no "
            "tokens until it does; use another broker"
        )

    def close(self) -> None:
        """Follow the leadership no longer."""
        self._unlisten()

    async def _find(self, text: str) -> Caller:
        shown = tokens.parse(text)
        if shown is None:
            raise UnauthenticatedError(
                "the caller's credential is not a token, or was cut off: a token consists of hft_, 12 "
                "characters, _ and 43 more characters"
            )
        row = self._read(shown.id)
        if row is None:
            # The token may have been created through another broker a moment ago, so catch up with the
            # leader.
            await self._confirmation.wait()
            row = self._read(shown.id)
        if row is None:
            raise UnauthenticatedError(f"token {shown.id} was revoked, or is of another cluster")
        if not hmac.compare_digest(row.secret_hash, shown.secret_hash):
            raise UnauthenticatedError(f"token {shown.id} has another secret: it was cut off or mistyped")
        return Caller(row.identity, "token", Port.TLS, row.id, row.expires_at_us)

    def _read(self, token_id: str) -> log_pb2.TokenRow | None:
        with self._store.read() as reader:
            return read_token(reader, token_id)

    def _on_progress(self, progress: Progress) -> None:
        if progress.leader_id is None:
            if self._lost_at is None:
                self._lost_at = self._clock.monotonic()
            return
        if self.offline:
            self._confirmed = False
        self._lost_at = None
