"""The manual's table of how soon a new lag shows follows from the work that reports really count."""

import math
import re
from pathlib import Path

import pytest

from holdfast import GroupDefinition
from holdfast.cluster.delivery.log.lag import GROUP_EFFORT, LagReader
from holdfast.rpc.services.monitoring import scans
from holdfast.rpc.telemetry.lag_survey import MAX_EFFORT

PAGE = (Path(__file__).parents[2] / "docs/operate/monitoring.md").read_text()
ROWS = re.findall(r"^\| ([\d,]+), (none|all) behind \| (\w+) scrapes? \| (.+) \|$", PAGE, re.MULTILINE)
NUMBERS = {"one": 1, "four": 4, "eight": 8, "36": 36}
SECONDS = {"current": 0, "20 s old": 20, "45 s old": 45, "a minute old": 60, "eight minutes old": 480}


@pytest.mark.parametrize("behind", ["none", "all"])
async def test_the_stated_delays_hold(client, test, behind):
    await client.create_topic("orders", partitions=12, retention="7d")
    await client.create_group("billing", GroupDefinition(topics=["orders"]))
    if behind == "all":
        await client.publish_many("orders", [b"x"] * 200, list(map(str, range(200))))
    store, scan = test._broker.store, scans.Scan()
    list(scans.scan_groups(store, scan))
    with store.read() as reader:
        effort = GROUP_EFFORT + sum(lag.effort for lag in LagReader(reader).group("billing"))
    rows = [(int(groups.replace(",", "")), *rest) for groups, kind, *rest in ROWS if kind == behind]
    assert len(rows) == 3
    for groups, scrapes, age in rows:
        assert math.ceil(groups * effort / MAX_EFFORT) == NUMBERS[scrapes]
        assert 0.9 * SECONDS[age] <= scans._cached_seconds(groups * scan.rows) <= SECONDS[age]
