"""An operator adds a standby and switches to it with the commands, under a released client."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast import connect
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from tests.support.console import serve
from tests.support.shell import command_line, environment
from tests.support.waiting import eventually

PUBLISHER = """
import select, sys, holdfast
with holdfast.connect_sync(sys.argv[1]) as bus:
    number = 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        bus.publish("orders", b"%d" % number)
        print(number, flush=True)
        number += 1
"""


@pytest.mark.not_with_secure("starts a released client")
async def test_a_standby_serves_readers_and_takes_over(tmp_path, released_tree):
    with LocalCluster(tmp_path, settings={"HOLDFAST_SITE": "East"}) as cluster:
        east, west = cluster.endpoints[0], cluster.start_waiting(site="west")
        shell = command_line(east, tmp_path)
        async with connect(east) as bus:
            await bus.create_topic("orders", partitions=1)
            await eventually(bus.status, lambda it: it.active_site == "east")
        with subprocess.Popen(
            [sys.executable, "-c", PUBLISHER, east],
            env=environment(east) | released.environment(released_tree),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as publisher:
            assert publisher.stdout.readline() == b"0\n"
            added = shell("cluster", "add", f"n4={west.client_address}/{west.peer_address}")
            assert "stands by in site west" in added.stderr
            assert Path(west.env["HOLDFAST_DATA_DIR"], "ORIGIN").read_text()
            standby = json.loads(shell("cluster", "status", "--wait", "--json").stdout)["nodes"][-1]
            assert (standby["role"], standby["site"]) == ("standby", "west")
            assert standby["lag_seconds"] is not None
            assert "from 3 to 1" in shell("cluster", "switch", "west", status=2).stderr
            assert "n4 leads" in shell("cluster", "switch", "west", "--yes").stdout
            assert "standby n1 in site east is" in shell("cluster", "status").stdout
            async with serve(east) as http:
                assert "Standby n1 in site east is" in (await http.get("/cluster")).text
            publisher.stdin.close()
            published = [b"0", *publisher.stdout.read().split()]
        assert publisher.returncode == 0
        async with connect(east, discover=False) as near:
            assert [record.value async for record in near.replay("orders")] == published
