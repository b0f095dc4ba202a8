"""Clients of release 0.3 know no filters. They must neither remove a group's filter nor get past it."""

import json
import os
import subprocess
import sys

import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster

EU = "headers.region == 'eu'"
COMMAND = "from holdfast.cli import main; main()"
PROGRAM = """
import asyncio, sys, holdfast

assert not hasattr(holdfast.GroupDefinition(), "where"), "this is not the released client"

async def main():
    async with holdfast.connect(sys.argv[1]) as bus:
        await bus.put_group("g", holdfast.GroupDefinition(topics="t", ack_timeout=9))
        for value in ("us-0", "eu-1", "us-2", "eu-3", "us-4", "eu-last"):
            await bus.publish("t", value.encode(), headers={"region": value[:2]})

        @bus.subscriber("t", group="g")
        async def handle(value: bytes) -> None:
            print(value.decode())
            if value == b"eu-last":
                bus.stop()

        await bus.run()

asyncio.run(main())
"""


def run_released(program, *arguments):
    environment = os.environ | released.environment(released.source(released.THIRD_LEVEL))
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, text=True, timeout=60, check=True
    ).stdout


@pytest.mark.not_with_secure("the released program is given no certificate")
@pytest.mark.usefixtures("released_tree")
def test_a_released_client_that_updates_a_group_keeps_its_filter_and_receives_only_matches(tmp_path):
    with LocalCluster(tmp_path, size=1) as cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        (endpoint,) = cluster.endpoints
        bus.create_topic("t", partitions=1)
        bus.create_group("g", holdfast.GroupDefinition(topics="t", where=EU))

        assert run_released(PROGRAM, endpoint).split() == ["eu-1", "eu-3", "eu-last"]
        definition = bus.group("g").definition
        assert (definition.where, definition.ack_timeout) == (EU, 9)

        # The command reads the definition and sends all of it back, with the filter's large max_unacked.
        update = ("group", "update", "g", "--ack-timeout", "7s", "--json", "--endpoint", endpoint)
        assert "where" not in json.loads(run_released(COMMAND, *update))["definition"]
        definition = bus.group("g").definition
        assert (definition.where, definition.ack_timeout) == (EU, 7)
