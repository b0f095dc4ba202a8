"""One worker serves two databases, each with its own inbox and relay."""

from tests.database.site import Effect, Site


async def test_each_database_gets_its_own_marks_and_has_its_outbox_relayed(tmp_path):
    sites = {name: Site(f"sqlite:///{tmp_path}/{name}") for name in ("shop", "books")}
    first = sites["shop"]
    for name, site in sites.items():

        def work(db, _record, name=name, site=site):
            db.add(Effect(name=name))
            site.database.put(db, "out", name)

        handler = site.handler(work)
        handler.__name__ = handler.__qualname__ = name
        first.bus.subscriber("in", group=name, once=site.database)(handler)
        first.bus.include(site.database)
    async with first.test_bus() as test:
        test.create_topic("out")
        await test.publish("in", "x")
        await test.settle()
        assert sorted(record.value for record in test.records("out")) == [b"books", b"shop"]
        assert all(site.rows() == site.marks() == [name] for name, site in sites.items())
    for site in sites.values():
        site.plain.dispose()
