"""Wakes Django's relay by signals alone, and then turns them off. Its arguments are a port and a driver."""

import asyncio
import sys
from unittest.mock import Mock

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction

from holdfast.outbox import pace, relay
from tests.support.publishers import Accepting
from tests.support.waiting import eventually

port, driver = sys.argv[1:]
if driver == "psycopg2":
    sys.modules["psycopg"] = None
database = {"ENGINE": "django.db.backends.postgresql", "NAME": f"signals_{driver}", "USER": "holdfast"}
# This thread keeps the pool's only connection.
options = {"pool": {"min_size": 1}} if driver == "psycopg" else {}
settings.configure(
    INSTALLED_APPS=["holdfast.integrations.django", "holdfast.integrations.django.tables"],
    DATABASES={"default": database | {"HOST": "127.0.0.1", "PORT": port, "OPTIONS": options}},
    HOLDFAST={},
)
django.setup()
call_command("migrate", verbosity=0)

from holdfast.integrations.django import database as statements  # noqa: E402
from holdfast.integrations.django import publish, publish_many  # noqa: E402
from holdfast.integrations.django import relay as project_relay  # noqa: E402
from holdfast.integrations.django.relay import ProjectRelay  # noqa: E402
from holdfast.integrations.django.tables.models import Outbox  # noqa: E402

statements.has_relays = lambda: False  # A commit does not wake the relay within the process.
usual = pace.Pace.pause.fget
pace.Pace.pause = property(lambda it: 3600 if it.has_listener else usual(it))


def refuse_pooler(_connection):
    assert not pace.has_relays(), "behind a session pooler, the listener's check needs a third connection"


project_relay.refuse_pooler = refuse_pooler


async def relayed():
    """Publish with both functions, and return how many of them have taken the writers' lock."""
    locks = 0
    for put in (publish, publish_many):
        with transaction.atomic(), connection.cursor() as cursor:
            put("orders", ["a", "b"])
            cursor.execute("SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
            locks += cursor.rowcount
        await eventually(lambda: not Outbox.objects.exists())
    return locks


async def main():
    async with ProjectRelay()._serving(Accepting(), [], relays=True, stop=Mock()):
        await eventually(lambda: any(each.has_listener for each in pace._listening))
        assert await relayed() == 2
    settings.HOLDFAST, relay.Listener = {"NOTIFY": False}, Mock()
    async with ProjectRelay()._serving(Accepting(), [], relays=True, stop=Mock()):
        assert await relayed() == 0
    assert not relay.Listener.called
    connection.close()


connection.close()
asyncio.run(main())
connection.close_pool()
