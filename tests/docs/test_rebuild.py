"""The manual's rebuild of a projection runs as printed."""

import re
from pathlib import Path
from textwrap import indent

PAGE = (Path(__file__).resolve().parents[2] / "docs/build/rebuild.md").read_text()


async def test_repeated_passes_give_each_event_once_and_in_order(client, test):
    code, published, table = re.search(r"```python\n(.*?)```", PAGE, re.DOTALL)[1], [], []

    async def update_new_table(record):
        table.append((record.topic, record.key))

    scope = {"bus": client, "update_new_table": update_new_table}
    exec(f"async def one_pass(start):\n{indent(code, '    ')}    return start", scope)
    for topic in ("shop.placed", "shop.paid"):
        await client.create_topic(topic, partitions=3)
    start = "earliest"
    for keys in ([b"a", b"b", b"c"], [b"d"]):
        for event in [(topic, key) for key in keys for topic in ("shop.placed", "shop.paid")]:
            await client.publish(event[0], b"", key=event[1])
            published.append(event)
        start = await scope["one_pass"](start)
    assert table == published
