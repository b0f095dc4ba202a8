"""A broker runs under a filter of system calls, and says what the filter costs it."""

import ctypes.util
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from holdfast.storage.hints import call_filter, support
from holdfast.storage.waits import Waits

from .kit import ROOT

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="seccomp needs Linux"),
    pytest.mark.not_with_secure("starts its own broker"),
]
needs_libseccomp = pytest.mark.skipif(not ctypes.util.find_library("seccomp"), reason="needs libseccomp")
needs_systemd = pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
WARNING = "reads of old data may delay other calls"


def calls_of(names):
    """Expand the value of a ``SystemCallFilter``, as systemd does."""
    for name in names:
        if name.startswith("@"):
            command = ["systemd-analyze", "syscall-filter", name]
            listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
            yield from calls_of(re.findall(r"^ +([@\w-]+)$", listed, re.MULTILINE))
        else:
            yield name


@pytest.fixture
def serve(tmp_path, monkeypatch, capsys):
    """Use a broker under a filter, and return its log and the findings of `doctor`."""

    def under(action, kind, calls):
        monkeypatch.chdir(tmp_path)
        cluster = LocalCluster(tmp_path, 1)
        (broker,) = cluster.brokers.values()
        launcher = str(Path(__file__).with_name("filtered.py"))
        broker.prefix = [sys.executable, launcher, action, kind, ",".join(calls)]
        with cluster, holdfast.connect_sync(broker.endpoint) as bus:
            bus.create_topic("orders")
            bus.publish("orders", bytes(200_000))
            assert len(list(bus.replay("orders"))) == 1
            monkeypatch.setenv("HOLDFAST_ENDPOINTS", broker.endpoint)
            run(["doctor", "--json"])
            assert broker.stop() == 0
        assert not list(tmp_path.glob("core*"))
        findings = json.loads(capsys.readouterr().out)["findings"]
        return broker.log_path.read_text(), [it["advice"] for it in findings if it["kind"] == "hints_off"]

    return under


@needs_libseccomp
@pytest.mark.parametrize(
    ("action", "call"),
    [
        ("kill", "mincore"),
        ("refuse", "mincore"),
        pytest.param("kill", "memfd_create", marks=pytest.mark.release),
    ],
)
def test_a_broker_runs_without_a_forbidden_call_and_says_so(serve, action, call):
    log, (advice,) = serve(action, "deny", [call])
    assert f"forbids {call}" in advice
    assert f"SystemCallFilter={call}" in advice
    assert log.count(f"{WARNING}. {advice}") == 1


@needs_libseccomp
@needs_systemd
def test_the_filter_that_the_unit_suggests_leaves_hints_on(serve):
    unit = (ROOT / "deploy/systemd/holdfast.service").read_text()
    (suggested,) = re.findall(r"SystemCallFilter=(.+)", unit)
    log, advice = serve("kill", "allow", calls_of(suggested.split()))
    assert (WARNING in log, advice) == (False, [])


@needs_libseccomp
@needs_systemd
@pytest.mark.release
def test_a_broker_runs_under_the_usual_filter_of_systemd(serve):
    calls = list(calls_of(["@system-service"]))
    _, advice = serve("kill", "allow", calls)
    assert bool(advice) == ("mincore" not in calls)


@needs_libseccomp
def test_a_killed_child_is_noticed_even_if_its_exit_status_is_lost(tmp_path):
    """A process inherits an ignored SIGCHLD from its launcher, and then sees the status 0 for each child."""
    program = (
        "import runpy, signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN); "
        f"print(runpy.run_path({call_filter.__file__!r})['forbidden_call']())"
    )
    under_filter = [sys.executable, Path(__file__).with_name("filtered.py"), "kill", "deny", "mincore"]
    said = subprocess.check_output([*under_filter, sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert said == "mincore\n"


@pytest.fixture
def status(tmp_path, monkeypatch):
    """Return the file that stands for the kernel's status of this thread."""
    monkeypatch.setattr(call_filter, "_STATUS", tmp_path / "status")
    call_filter.forbidden_call.cache_clear()
    yield tmp_path / "status"
    call_filter.forbidden_call.cache_clear()


@pytest.mark.parametrize(("mode", "children"), [("0", 0), ("2", 1), (None, 1)])
def test_only_a_possible_filter_costs_a_child_process_and_only_once(status, monkeypatch, mode, children):
    if mode is not None:
        status.write_text(f"NoNewPrivs:\t0\nSeccomp:\t{mode}\nSeccomp_filters:\t0\n")
    monkeypatch.setattr(subprocess, "run", started := Mock(wraps=subprocess.run))
    for _ in range(2):
        support.open_page_cache(status.with_name("data.mdb"), Waits()).close()
    assert started.call_count == children


@pytest.mark.parametrize("python", ["/no/python", "/bin/false", "/bin/true"])
def test_hints_stay_off_if_the_child_process_gives_no_answer(status, monkeypatch, python):
    monkeypatch.setattr(sys, "executable", python)
    with pytest.raises(support.NoHintsError, match="the child process that tests it failed"):
        support.open_page_cache(status.with_name("data.mdb"), Waits())
