"""A relay warns of events that wait in an outbox of another schema."""

from pathlib import Path

import pytest
import sqlalchemy as sa

from tests.database.conftest import POSTGRES_DRIVERS

ODD = 'a :b %s "é'


@pytest.fixture
def tenant(site):
    """Return a function that gives a new schema an outbox with one row, and returns its connection."""
    made = {}

    def make(name):
        quoted = site.plain.dialect.identifier_preparer.quote_identifier(name)
        db = made[quoted] = site.plain.connect()
        db.exec_driver_sql(f"CREATE SCHEMA {quoted}; SET search_path TO {quoted}")
        site.database.create(db)
        site.database.put(db, "out", name)
        db.commit()
        return db

    site.bus.include(site.database)
    yield make
    for quoted, db in made.items():
        db.exec_driver_sql(f"DROP SCHEMA {quoted} CASCADE")
        db.commit()
        db.close()


@pytest.mark.parametrize("driver", POSTGRES_DRIVERS)
async def test_only_an_outbox_with_rows_and_no_relay_gets_a_warning(site, tenant, caplog):
    tenant(ODD)
    assert site.database.lock(tenant("relayed"))
    tenant("migrating").execute(sa.text("LOCK holdfast_outbox"))
    tenant("empty").execute(sa.text("DELETE FROM holdfast_outbox; COMMIT"))
    async with site.test_bus() as test:
        await test.settle()
        assert caplog.messages == []
        await test.advance(31)
        await test.advance(31)
    (warning,) = caplog.messages
    assert f"no relay in other schemas: {ODD!r}. " in warning


@pytest.mark.parametrize("driver", ["psycopg"])
async def test_the_manuals_statements_get_a_tenants_events_published(site, tenant):
    page = (Path(__file__).parents[2] / "docs/reference/relays.md").read_text()
    db = tenant("acme")
    db.execute(sa.text(page.split("## The tables")[1].split("```")[1].removeprefix("sql")))
    db.execute(sa.text("SET search_path TO acme, public"))
    site.database.put(db, "out", "later")
    db.commit()
    async with site.test_bus() as test:
        test.create_topic("out", idempotency_ttl_ms=60_000)
        await test.settle()
        assert {each.value for each in test.records("out")} == {b"acme", b"later"}
