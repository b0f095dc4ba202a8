"""Loses the database's machine under Django's relay and pruning.

Its arguments are PostgreSQL's port, and the name of a database, which chooses the settings.
"""

import asyncio
import sys
from unittest.mock import Mock

import django
import psycopg
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections

from holdfast.database import sockets
from tests.support.database_proxy import SHORT_LIMITS, DatabaseProxy
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

sockets.LIMITS = SHORT_LIMITS
proxy = DatabaseProxy(int(sys.argv[1]))
direct = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": sys.argv[2],
    "USER": "holdfast",
    "HOST": "127.0.0.1",
}


class Redirected(psycopg.Connection):
    @classmethod
    def connect(cls, conninfo, **parameters):
        return super().connect(conninfo, **parameters | {"dbname": "custom_pool"})


custom = {"min_size": 5, "connection_class": Redirected, "conninfo": lambda: "user=holdfast"}
chosen = {
    "without_pool": {"CONN_MAX_AGE": None},
    "plain_pool": {"OPTIONS": {"pool": {"min_size": 5}}},
    # Only the pool's options know the user and the database.
    "custom_pool": {"USER": "", "NAME": "missing", "OPTIONS": {"pool": custom}},
}[sys.argv[2]]
settings.configure(
    INSTALLED_APPS=["holdfast.integrations.django", "holdfast.integrations.django.tables"],
    DATABASES={
        "default": direct | chosen | {"PORT": proxy.port, "CONN_HEALTH_CHECKS": True},
        "direct": direct | {"PORT": sys.argv[1]},
    },
    HOLDFAST={},
)
django.setup()
call_command("migrate", verbosity=0)

from holdfast.integrations.django.inbox import Inbox  # noqa: E402
from holdfast.integrations.django.relay import ProjectRelay  # noqa: E402
from holdfast.integrations.django.tables import models  # noqa: E402

events, marks = models.Outbox.objects.using("direct"), models.Inbox.objects.using("direct")


async def relayed():
    events.create(token=b"t", topic="orders", body=b"", headers=b"\x90", created_us=0)
    await eventually(lambda: not events.exists())


async def main():
    async with ProjectRelay()._serving(Accepting(), [], relays=True, stop=Mock()):
        await relayed()
        proxy.lose_machine()
        await relayed()


marks.create(consumer="g", topic="in", part=0, off=1, append_us=1, at="2001-01-01Z")
if connection.pool:
    connection.close()
    connection.pool.wait()
    connection.pool.pop_stats()
asyncio.run(main())
Inbox("g").prune({("in", 0): 5})  # This thread's own connection is dead too.
assert not connection.pool or not connection.pool.get_stats().get("requests_num"), "the pool was used"
print(marks.filter(part=0).count())
proxy.close()
connections.close_all()
connection.close_pool()
