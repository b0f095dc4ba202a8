"""Real workers in threads obey a recall and a pause, also those of the last release."""

import os
import subprocess
import sys

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.levels import LATEST
from tests.support.upgrading import wait_level
from tests.support.waiting import eventually_sync

#: Each call prints its record's key, and lasts until a line comes.
PROGRAM = """
import sys, holdfast

def handle(record: holdfast.Record):
    print(record.key.decode(), record.attempt, flush=True)
    input()

address, way = sys.argv[1:]
with holdfast.connect_sync(address) as bus:
    if way == "handler":
        bus.subscriber(way, group=way, on_revoked=lambda partitions: None)(handle)
        bus.run()
    definition = holdfast.GroupDefinition(topics=way)
    for record in bus.join(way, definition) if way == "join" else bus.subscribe(way, way):
        handle(record)
        record.ack()
"""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("broker"), 1) as cluster:
        wait_level(cluster, LATEST)
        yield cluster.endpoints[0]


@pytest.mark.parametrize(
    ("way", "release"), [("handler", released.LAST_RELEASE), ("join", None), ("subscribe", None)]
)
def test_a_worker_obeys_an_erase_and_a_pause(address, way, release):
    env = os.environ | (released.environment(released.source(release)) if release else {})
    with holdfast.connect_sync(address) as bus:

        def wait_for_recalled(records):
            eventually_sync(lambda: bus.group(way).redeliveries.get("recall", 0) >= records)

        bus.create_topic(way, partitions=1)
        bus.publish_many(way, [b""] * 4, ["first", "erased", "second", "third"])
        words, pipe = [sys.executable, "-c", PROGRAM, address, way], subprocess.PIPE
        with subprocess.Popen(words, env=env, stdin=pipe, stdout=pipe, bufsize=0) as worker:
            try:
                assert worker.stdout.readline() == b"first 1\n"
                bus.erase(way, "erased")
                wait_for_recalled(3)
                worker.stdin.write(b"\n")
                assert worker.stdout.readline() == b"second 1\n"
                before = bus.group(way).redeliveries["recall"]
                bus.pause_group(way)
                wait_for_recalled(before + 1)
                worker.stdin.write(b"\n")
                eventually_sync(lambda: bus.lag(way)[0].floor == 3)
                assert bus.discard_record(way, (way, 0, 3)).held_by is None
                bus.publish(way, b"", "last")
                bus.resume_group(way)
                assert worker.stdout.readline() == b"last 1\n"
            finally:
                worker.kill()
