"""Three real brokers with certificates wait for ``holdfast cluster found``."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from holdfast.cluster.levels import LATEST
from tests.support.waiting import eventually_sync


@pytest.mark.release
@pytest.mark.timeout(180)
def test_only_an_administrator_founds_and_only_once(tmp_path):
    cluster = LocalCluster(tmp_path, settings={"HOLDFAST_AUTO_FOUND": "false"}, secure=True)

    def command(name, identity=None):
        files = cluster.security.client_files(*[identity] if identity else [])
        return subprocess.run(
            [Path(sys.executable).with_name("holdfast"), "cluster", name, "--endpoint", cluster.endpoints[0]],
            env=os.environ | {f"HOLDFAST_{key.upper()}": path for key, path in files.items()},
            capture_output=True,
            text=True,
            check=False,
        )

    def start(*node_ids):
        for node_id in node_ids:
            cluster.brokers[node_id].start()
        for node_id in node_ids:
            cluster.wait_answering(cluster.brokers[node_id])

    try:
        start("n1", "n2", "n3")
        refused = command("found", "somebody")
        assert refused.returncode != 0
        assert "auth.admins" in refused.stderr
        assert cluster.status("n1").waits_for_founding

        founded = command("found")
        assert founded.stdout == "the cluster is founded\n", founded.stderr
        status = cluster.status("n1")
        assert (status.level, len(status.history)) == (LATEST, 16)

        cluster.kill_all()
        for node_id in ("n2", "n3"):
            shutil.rmtree(cluster.brokers[node_id].data_dir)
        start("n1", "n2", "n3")
        again = command("found")
        assert again.returncode != 0
        assert "its data is on n1" in again.stderr
    finally:
        cluster.kill_all()


def test_two_of_three_brokers_say_whom_they_wait_for_and_found_on_request(tmp_path, capsys):
    cluster = LocalCluster(tmp_path)
    first, second, _ = cluster.brokers.values()
    at = ["--endpoint", first.endpoint]
    try:
        first.start()
        second.start()
        eventually_sync(lambda: "is empty, and waits for n3" in first.log_tail(50), explain=first.log_tail)
        assert run(["cluster", "status", *at]) == 1
        assert "are empty, and wait for n3" in " ".join("".join(capsys.readouterr()).split())
        assert run(["cluster", "found", *at]) == 0
        assert "the cluster is founded" in capsys.readouterr().out
        assert run(["topic", "create", "orders", *at]) == 0
    finally:
        cluster.kill_all()
