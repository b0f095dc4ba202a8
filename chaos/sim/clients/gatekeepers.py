"""Programs that give and take grants and tokens, and what every node holds of them in the end."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message

from holdfast.chaos.checker.access_events import AccessAtRest, AccessChange
from holdfast.chaos.checker.outcome import Outcome
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.client.client import Client
from holdfast.client.transport.failures import is_uncertain
from holdfast.cluster.state.access_view import read_grants, read_tokens
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.errors import HoldfastError
from holdfast.records import decode_batch
from holdfast.storage import partitions, topics
from holdfast.storage.port import Reader
from holdfast.v1 import access_pb2
from holdfast.v1.methods import Access, Method

#: Grants that each of them gives and takes, over and over.
_GRANTS = 4
_LETTERS = "abcdefghijklmnopqrstuvwxyz234567"


class Gatekeeper(Actor):
    """Gives and takes, one thing after the other; nobody else touches what is its own."""

    lifetime = (4.0, 15.0)

    async def live(self) -> None:
        rng = self.rng
        async with self.client() as bus:
            while not self.stopping:
                await self.pause(0.05, 0.5)
                if rng.random() < 0.6:
                    await self._turn_grant(bus, f"t{rng.randrange(_GRANTS)}", gives=rng.random() < 0.6)
                else:
                    await self._pass_token(bus)

    async def _turn_grant(self, bus: Client, topic: str, *, gives: bool) -> None:
        grant = access_pb2.Grant(identity=self.name, action=access_pb2.ACTION_PUBLISH, pattern=topic)
        what = _named(self.name, "publish", topic)
        if gives:
            await self._noted(bus, what, True, Access.Allow, access_pb2.AllowRequest(grants=[grant]))
        else:
            await self._noted(bus, what, False, Access.Disallow, access_pb2.DisallowRequest(grants=[grant]))

    async def _pass_token(self, bus: Client) -> None:
        """Add a token; mostly it is revoked at once, whether or not its addition was confirmed."""
        token = "".join(self.rng.choices(_LETTERS, k=12))
        # The client's own call would draw the token by chance and read the clock.
        request = access_pb2.AddTokenRequest(id=token, secret_hash=self.rng.randbytes(32), identity=self.name)
        await self._noted(bus, token, True, Access.AddToken, request)
        if self.rng.random() < 0.7:
            await self._noted(bus, token, False, Access.RevokeToken, access_pb2.RevokeTokenRequest(id=token))

    async def _noted(
        self, bus: Client, what: str, gives: bool, method: Method[Any, Any], request: Message
    ) -> None:
        note = AccessChange(self.name, what, gives, self.now)
        self.history.add(note)
        try:
            await bus._connected.call(method, request, None)
        except HoldfastError as error:
            note.outcome = Outcome.UNKNOWN if is_uncertain(error) or error.retriable else Outcome.FAIL
            note.error = f"{type(error).__name__}: {error}"[:200]
        else:
            note.outcome = Outcome.OK
        note.ended = self.now


def read_access(cluster: SimCluster) -> Iterator[AccessAtRest]:
    """What every node holds.

    Raises:
        StorageError: a row is damaged.
    """
    for node in cluster.members:
        with node.store.read() as reader:
            grants = [_named(each.identity, each.action, each.pattern) for each in read_grants(reader)]
            held = [*grants, *(token.id for token in read_tokens(reader))]
            yield AccessAtRest(node.node_id, held, list(_read_trail(reader)))


def _read_trail(reader: Reader) -> Iterator[tuple[str, bool]]:
    topic = topics.find(reader, AUDIT_TOPIC)
    for row in partitions.index_scan(reader, topic.id, 0, 0) if topic else ():
        (value,) = decode_batch(partitions.read_batch(reader, row, verify=True)).values
        record = json.loads(value)
        match record["action"]:
            case "allow" | "disallow" as action:
                (grant,) = record["details"]["grants"]
                yield _named(grant["identity"], "publish", grant["pattern"]), action == "allow"
            case "add token" | "revoke token" as action:
                yield record["target"].removeprefix("token:"), action == "add token"


def _named(identity: str, action: str, pattern: str) -> str:
    return f"{identity} {action} {pattern}"
