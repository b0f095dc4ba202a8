"""Gives tests a secure broker, and the Python client as any identity."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager

import holdfast
from holdfast.rpc.node.caller import Port

from .secure import AUTHORITY, single, three, tls

REQUIRED = {"required": True, "admins": "admin"}


class Secured:
    """Holds a broker and its administrator's client."""

    def __init__(self, broker, folder, closing, **options):
        self.broker, self.folder, self._closing, self._options = broker, folder, closing, options

    async def as_(self, identity, *grants):
        """Connect as an identity, after giving it grants such as `consume topic:orders`."""
        await self.allow(identity, *grants)
        own = tls(self.folder / "clients" / identity, AUTHORITY.issue_client(identity))
        bus = holdfast.connect(self.broker.address_of(Port.CERTIFICATE), **own, **self._options)
        return await self._closing.enter_async_context(bus)

    async def allow(self, identity, *grants):
        for grant in grants:
            await self.admin.allow(identity, *grant.split())

    async def topics(self, *names):
        for name in names:
            await self.admin.create_topic(name)

    async def trail(self):
        return [json.loads(record.value) async for record in self.admin.replay("holdfast.audit")]


@asynccontextmanager
async def secured(folder, auth=REQUIRED, **more):
    async with single(folder, auth=auth, **more) as broker, AsyncExitStack() as closing:
        found = Secured(broker, folder, closing)
        found.admin = await found.as_("admin")
        yield found


@asynccontextmanager
async def secured_follower(folder):
    """Run three brokers, whose clients all stay at one follower."""
    async with three(folder, auth=REQUIRED) as brokers, AsyncExitStack() as closing:
        found = Secured(brokers[0], folder, closing, discover=False)
        found.admin = await found.as_("admin")
        if (await found.admin.status()).leader_id == "n1":
            found.broker = brokers[1]
        yield found


async def forge_letter(bus, topic, *, group, origin, offset=0):
    """Publish a record whose headers claim that it is a dead letter."""
    claims = {"group": group, "topic": origin, "partition": "0", "offset": str(offset)}
    await bus.publish(
        topic, b"forged", headers={f"holdfast-dead-{name}": text for name, text in claims.items()}
    )
