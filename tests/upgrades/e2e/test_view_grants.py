"""The commands of release 1.1 neither fail on a grant of `view`, nor change it."""

import json

import pytest

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.levels import LATEST
from tests.support.shell import command_line
from tests.support.upgrading import wait_level

pytestmark = [
    pytest.mark.not_with_secure("starts released programs"),
    pytest.mark.usefixtures("released_tree"),
    pytest.mark.release,
]


def test_old_commands_list_the_grant_and_leave_it_alone(tmp_path):
    (tmp_path / "bus.toml").write_text('[grants.ada]\npublish = ["orders"]\n')
    with LocalCluster(tmp_path / "cluster", size=1) as cluster:
        wait_level(cluster, LATEST)
        new = command_line(cluster.endpoints[0], tmp_path)
        old = command_line(cluster.endpoints[0], tmp_path, released.source(released.TENTH_LEVEL))
        new("auth", "allow", "ada", "view", "*")
        assert old("auth", "list").stdout.split()[-3:] == ["ada", "4", "*"]
        assert "view" in old("changes").stdout
        old("auth", "disallow", "ada", "4", "*", status=2)
        old("apply", "bus.toml", "--strict", "--yes")
        grants = json.loads(new("auth", "list", "--json").stdout)["grants"]
        assert [(it["action"], it["pattern"]) for it in grants] == [("publish", "orders"), ("view", "*")]


def test_old_brokers_refuse_the_grant_and_the_client_names_the_cure(tmp_path):
    cluster = LocalCluster(tmp_path / "cluster", size=1)
    cluster.brokers["n1"].release = released.source(released.TENTH_LEVEL)
    with cluster:
        wait_level(cluster, 10)
        refused = command_line(cluster.endpoints[0], tmp_path)("auth", "allow", "ada", "view", "*", status=1)
        assert "the action view needs feature level 11" in refused.stderr
