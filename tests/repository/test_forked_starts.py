"""A broker or a command that tests start as a fork behaves like one that starts as a new interpreter."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.chaos.processes import LocalCluster
from tests.support.forked_starts import may_differ
from tests.support.waiting import eventually_sync

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems have only true starts")
both_ways = pytest.mark.parametrize("forked", [True, pytest.param(False, marks=pytest.mark.true_starts)])
COMMAND = [sys.executable, "-m", "holdfast.cli"]

READS_OF_IMPORTS = """
import os
class Watched(type(os.environ)):
    def __getitem__(self, name):
        print(name)
        return super().__getitem__(name)
os.environ.__class__ = Watched
import holdfast.cli.run, holdfast.client.client, holdfast.rpc.process.main
"""


@pytest.fixture(autouse=True)
def _forks_are_allowed(request):
    if request.config.getoption("--true-starts"):
        pytest.skip("--true-starts")


def is_fork(pid):
    return b"fork_server" in Path(f"/proc/{pid}/cmdline").read_bytes()


def state_and_parent(pid):
    state, parent, *_ = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return state, int(parent)


@pytest.mark.release(but=["True"])
@both_ways
def test_a_broker_takes_signals_and_reports_its_end(tmp_path, forked):
    with LocalCluster(tmp_path, size=1, cluster_id="mine") as cluster:
        broker = cluster.brokers["n1"]
        assert is_fork(broker.pid) == forked
        assert os.getsid(broker.pid) == broker.pid
        broker.pause()
        eventually_sync(lambda: state_and_parent(broker.pid) == ("T", os.getpid()))
        assert broker.running
        broker.resume()
        eventually_sync(broker.log_tail, lambda log: "node n1 of cluster mine" in log)
        assert broker.stop() == 0
        assert broker.log_tail().endswith("stopped")

        cluster.start()
        broker.kill()
        assert broker.stop() == -signal.SIGKILL
        assert not Path(f"/proc/{broker.pid}").exists()

        broker.env["HOLDFAST_LISTEN"] = "127.0.0.1:no-port"
        broker.start()
        eventually_sync(lambda: not broker.running)
        assert broker.stop() == 1
        assert "no-port" in broker.log_tail(1)
        assert "SIGTERM: stopping" in broker.log_tail(1000)


@pytest.mark.release(but=["True"])
@both_ways
def test_a_command_has_its_own_streams_folder_and_variables(endpoint, tmp_path, forked):
    def run(*words, stdin=b"", **variables):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen([*COMMAND, *words], cwd=tmp_path, env=os.environ | variables, **pipes) as child:
            assert not stdin or eventually_sync(lambda: is_fork(child.pid) == forked)
            return *child.communicate(stdin), child.returncode

    topic = f"forked-{forked}"
    (tmp_path / "lines.jsonl").write_text('{"second": 2}\n')
    assert run("topic", "create", topic, HOLDFAST_ENDPOINTS=endpoint)[2] == 0
    assert run("publish", topic, stdin="först\n".encode(), HOLDFAST_ENDPOINTS=endpoint)[2] == 0
    assert run("publish", topic, "--file", "lines.jsonl", HOLDFAST_ENDPOINTS=endpoint)[2] == 0
    out, _, status = run("replay", topic, "--endpoint", endpoint)
    assert status == 0
    assert out.index("först".encode()) < out.index(b"second")
    out, error, status = run("no-such-command")
    assert (out, status) == (b"", 2)
    assert b"no-such-command" in error


def test_a_released_broker_and_other_variables_get_a_true_start(tmp_path, released_tree):
    cluster = LocalCluster(tmp_path, size=1)
    broker = cluster.brokers["n1"]
    for broker.release, more in ((released_tree, {}), (None, {"TZ": "Asia/Tokyo"})):
        broker.env |= more
        broker.start()
        try:
            assert b"holdfast.cli\0serve" in eventually_sync(Path(f"/proc/{broker.pid}/cmdline").read_bytes)
        finally:
            cluster.kill_all()


@pytest.mark.release
def test_a_fork_inherits_what_the_test_has_changed(tmp_path, monkeypatch):
    for name in ("first", "second"):
        monkeypatch.setenv("SOME_VARIABLE", name)
        with LocalCluster(tmp_path / name, size=1) as cluster:
            pid = cluster.brokers["n1"].pid
            assert is_fork(pid)
            assert f"SOME_VARIABLE={name}\0".encode() in Path(f"/proc/{pid}/environ").read_bytes()


def test_no_import_reads_a_variable_that_differs_between_forks():
    names = subprocess.check_output([sys.executable, "-c", READS_OF_IMPORTS], text=True).split()
    assert "GRPC_ENABLE_FORK_SUPPORT" in names
    assert [name for name in names if may_differ(name)] == []
