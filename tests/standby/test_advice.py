"""The commands that `export-lost` prints give the promoted site each lost record once."""

import json
import re
import shlex
from collections import Counter
from pathlib import Path

from holdfast.storage.identity import open_store
from tests.support.advice import printed_commands


def record(n):
    return b'{"n": %d}' % n


def test_the_import_and_the_publish_bring_back_each_lost_record_once(make, advice):
    sites = make()
    sites.run(sites.bus.publish_later("t", record(-1), "k", delay=40))
    sites.publish(record(-2))
    sites.cut_off(["n2"])
    sites.run(sites.bus.publish_later("t", record(-3), "k", delay=45))
    sites.publish(record(-4), record(-5))
    sites.lose_east()
    sites.publish(record(-6))
    sites.cluster.network.heal_all()
    sites.cluster.start("n1")
    assert sites.cluster.run_until(sites.fenced)
    store = open_store(Path("n1"), "sim", "n1", 1 << 24)
    for table, rows in sites.back_up("n1").items():
        for key, value in rows:
            store.writer().put(table, key, value)
    store.commit()
    store.close()
    printed = advice.run("export-lost n1 --to lost")

    # An import needs threads, which the simulator lacks, so a TestBus takes over the promoted site's records.
    sites.cluster.run_for(45)
    advice.topics("t", partitions=1, busy=["t"])
    advice.bus.publish_many("t", sites.values("n2", start=1))
    row = json.loads(Path("lost/delayed/t.ndjson").read_text())
    values = {"TOPIC": "t", "FILE": "lost/t.ndjson", "TIME": row["due"]}
    values |= {"VALUE": row["value"], "KEY": row["key"], "NAME": row["name"]}
    commands = printed_commands(printed, "import") + printed_commands(printed, "publish")
    advice.follow([re.sub("[A-Z]{3,}", lambda word: shlex.quote(values[word[0]]), it) for it in commands])
    advice.wait()
    assert advice.stored("t") == advice.count("t") + Counter(range(-6, 0))
