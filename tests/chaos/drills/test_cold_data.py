"""The options, the verdict and the cgroups of the drill ``cold-data``."""

import shutil
import subprocess
from pathlib import Path

import pytest

from holdfast.chaos import cgroups, released
from holdfast.chaos.cgroups import Limits, confined
from holdfast.chaos.drills.cold.options import read_options
from holdfast.chaos.drills.cold.steps import STEPS
from holdfast.chaos.drills.cold.verdict import Figures, Work, violations
from holdfast.errors import InvalidArgumentError

LIMITS = Limits(1 << 29)
HEALTHY = Figures(2.0, 70_000_000, 2_200, 0.05, 0.06, 0, 0)


@pytest.mark.parametrize(
    ("change", "broken"),
    [
        ({}, []),
        ({"reads": None}, []),
        ({"elections": 1}, ["load-causes-no-election"]),
        ({"watchdog": 1}, ["watchdog-stays-silent"]),
        ({"publish_s": 0.6}, ["live-clients-are-served"]),
        ({"delivery_s": 0.6}, ["live-clients-are-served"]),
        ({"read_bytes": 262_000_000}, ["reads-are-bounded"]),
        ({"reads": 16_000}, ["reads-are-bounded"]),
        ({"seconds": 60}, ["step-ends-in-time"]),
    ],
)
def test_each_figure_is_judged(change, broken):
    found = violations(HEALTHY._replace(**change), Work(records=1_000), LIMITS)
    assert [promise for promise, _ in found] == broken


def test_data_is_read_before_it_is_deleted():
    assert read_options({"DRILL_STEPS": "delete, bulk"}, STEPS).steps == ("bulk", "delete")


@pytest.mark.parametrize(
    ("name", "value"), [("MB", "1GB"), ("LEVEL", "10"), ("STEPS", "bluk"), ("BROKERS", "0")]
)
def test_a_wrong_option_is_named(name, value):
    with pytest.raises(InvalidArgumentError, match=f"DRILL_{name} .*{value}"):
        read_options({f"DRILL_{name}": value}, STEPS)


@pytest.fixture
def mount(tmp_path, monkeypatch):
    """Let a plain folder stand for the kernel's, in which a group is removed with its files."""
    monkeypatch.setattr(cgroups, "_MOUNT", tmp_path)
    monkeypatch.setattr(cgroups, "_MEMBERSHIP", tmp_path / "own")
    monkeypatch.setattr(cgroups, "_disk_of", lambda _: "8:0")
    monkeypatch.setattr(Path, "rmdir", shutil.rmtree)
    return tmp_path


def test_version_1_gets_a_child_for_each_controller(mount):
    (mount / "own").write_text("7:blkio:/\n4:memory:/ours\n0::/\n")
    for folder in ("blkio", "memory/ours"):
        (mount / folder).mkdir(parents=True)
    with confined("n1", mount, LIMITS) as made:
        memory, disk = made.groups.values()
        assert (memory.parent, disk.parent) == (mount / "memory/ours", mount / "blkio")
        (disk / "blkio.throttle.io_serviced").write_text("18:0 Read 1\n8:0 Read 17\n8:0 Write 3\n")
        assert made.reads() == 17
    assert not list(mount.rglob("holdfast-*"))


def test_version_2_gets_one_child_in_which_a_command_runs(mount):
    (mount / "own").write_text("0::/\n")
    (mount / "cgroup.subtree_control").write_text("cpu io memory\n")
    with confined("n1", mount, LIMITS) as made:
        (group,) = set(made.groups.values())
        pid = subprocess.check_output([*made.prefix(), "sh", "-c", "echo $$"], text=True)
        assert {file.name: file.read_text() for file in group.iterdir()} == {
            "cgroup.procs": pid,
            "memory.max": "536870912",
            "io.max": "8:0 riops=3000 rbps=125000000",
        }
        (group / "io.stat").write_text("8:0 rbytes=4096 wbytes=0 rios=17 wios=3\n")
        assert made.reads() == 17
    assert not group.exists()


def test_a_limit_that_the_machine_refuses_is_named(mount):
    (mount / "own").write_text("0::/\n")
    (mount / "cgroup.subtree_control").write_text("\n")
    with confined("n1", mount, LIMITS) as made:
        assert (made.groups, made.reads()) == ({}, None)
        assert "no io controller" in made.missing["disk"]
        subprocess.run([*made.prefix(), "true"], check=True)


@pytest.mark.parametrize(
    ("variables", "release"),
    [
        ({}, None),
        ({"DRILL_LEVEL": "11"}, released.LAST_RELEASE),
        ({"DRILL_UPGRADE": "0"}, released.LAST_RELEASE),
    ],
)
def test_a_release_writes_the_data_at_a_lower_level_or_without_an_upgrade(variables, release):
    assert read_options(variables, ()).release == release
