"""The use of a backlog limit is reported however many partitions other topics limit."""

from holdfast import BacklogLimit, GroupDefinition
from holdfast.rpc.overload.backlog_view import limiting_backlogs
from holdfast.rpc.services.monitoring.scans import Scan, scan_backlogs


async def test_the_limits_of_wide_topics_hide_no_full_backlog(client, test):
    unused = [BacklogLimit(f"g{number}", max_records=1) for number in range(8)]
    for name in ("a", "b"):
        await client.create_topic(name, partitions=256, backlog=unused)
    await client.create_topic("orders", partitions=1, backlog=[BacklogLimit("billing", max_records=2)])
    await client.create_group("billing", GroupDefinition(topics=["orders"]))
    await client.publish_many("orders", [b"x"] * 2)
    async with client.join("billing") as member:
        await anext(aiter(member))
        with test._broker.store.read() as reader:
            assert [(topic, it.used) for topic, it in limiting_backlogs(reader, 0)] == [("orders", 1)]
        list(scan_backlogs(test._broker.store, scan := Scan()))
    assert [it.records for it in scan.found["orders"]] == [2]
