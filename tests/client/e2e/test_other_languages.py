"""Clients in other languages, from the .proto files alone."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import grpc
import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.v1 import bus_pb2, bus_pb2_grpc

from .failing_broker import FAILURES, failing_broker

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

EXAMPLES = Path(__file__).parents[3] / "examples"
EXAMPLE = EXAMPLES / "node"
VALUES = sorted(str(number) for number in range(250))


@pytest.fixture(scope="module")
def node_modules(tmp_path_factory: pytest.TempPathFactory) -> None:
    if shutil.which("node") is None or shutil.which("npm") is None:
        pytest.skip("node and npm are not installed: the Node.js client is NOT tested here")
    if not (EXAMPLE / "node_modules" / "@grpc" / "grpc-js").is_dir():
        subprocess.run(
            ["npm", "ci", "--ignore-scripts"], cwd=EXAMPLE, check=True, capture_output=True, timeout=300
        )


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("node_modules")
def test_node_publishes_consumes_with_acks_and_replays(tmp_path: Path) -> None:
    check_node_client(EXAMPLE, tmp_path)


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("node_modules")
def test_the_node_client_of_the_last_release_works_unchanged(tmp_path: Path, released_tree: Path) -> None:
    """It loads the .proto files of its own tree; only the npm packages are today's."""
    check_node_client(released_tree / "examples" / "node", tmp_path)


def check_node_client(folder: Path, tmp_path: Path) -> None:
    """Run the folder's holdfast.js against a leader and a follower."""
    env = os.environ | {"NODE_PATH": str(EXAMPLE / "node_modules")}
    with LocalCluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        follower = next(n for n in cluster.brokers if n != leader)
        for round_number, node in enumerate((leader, follower)):
            ran = subprocess.run(
                ["node", "holdfast.js", cluster.brokers[node].client_address,
                 f"from-node-{round_number}", "node-group", "30"],
                cwd=folder, env=env, capture_output=True, text=True, timeout=60, check=False,
            )  # fmt: skip
            assert ran.returncode == 0, ran.stderr
            seen = json.loads(ran.stdout)
            expected = sorted(f"node-{i}" for i in range(30))
            assert seen["acks"] == 30
            assert seen["consumed"] == expected
            assert seen["committed"] == 30
            assert (seen["worked"], seen["retried"]) == (expected, 30)
            assert seen["replayed"] == expected
            assert seen["headers"] is True
            assert seen["refusal"] == "NOT_FOUND"
            assert seen["node"] == node


#: Holds each record until its input ends, and stops after the record "last".
MEMBER = """
const grpc = require('@grpc/grpc-js');
const options = { includeDirs: ['../../proto'], keepCase: true, longs: Number, defaults: true };
const proto = require('@grpc/proto-loader').loadSync('holdfast/v1/bus.proto', options);
const { EventBus } = grpc.loadPackageDefinition(proto).holdfast.v1;
const released = require('events').once(process.stdin.resume(), 'end');
const definition = { topics: ['t'], ack_timeout_ms: 12000 };
const member = new (require('./member').Member)('g', definition, async ({ value }) => {
  console.log(String(value));
  await released;
  if (String(value) === 'last') member.stop();
});
member.run(require('./connect').inTurn(EventBus, process.argv[1]));
"""


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("node_modules")
@pytest.mark.parametrize(("role", "fault"), [("leader", "kill"), ("follower", "pause")])
def test_the_member_on_a_stream_reconnects_and_keeps_its_records(tmp_path, role, fault) -> None:
    with LocalCluster(tmp_path) as cluster:
        with holdfast.connect_sync(cluster.endpoints) as bus:
            bus.create_topic("t", partitions=1)
            # The second record waits for the first, so the offsets that the member holds have a gap.
            for key, value in [(b"a", b"a"), (b"a", b"last"), (b"b", b"b"), (b"c", b"c")]:
                bus.publish("t", value, key=key)
        leader = cluster.brokers[cluster.wait_leader()]
        used, *others = sorted(cluster.brokers.values(), key=lambda it: (it is leader) != (role == "leader"))
        addresses = [broker.client_address for broker in (used, *others)]
        command = ["node", "-e", MEMBER, ",".join(addresses)]
        with subprocess.Popen(command, cwd=EXAMPLE, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as node:
            try:
                assert {node.stdout.readline() for _ in range(3)} == {"a\n", "b\n", "c\n"}
                getattr(used, fault)()
                later, said = node.communicate(timeout=60)  # The acks go to the lost broker first.
            finally:
                node.kill()
                used.kill()
        assert (node.returncode, later) == (0, "last\n"), said
        assert "reconnecting" in said
        with holdfast.connect_sync(addresses[1:]) as bus:
            assert [lag.records for lag in bus.lag("g", linearizable=True)] == [0]


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("node_modules")
def test_the_member_on_a_stream_reconnects_unless_a_broker_calls_the_error_final() -> None:
    with failing_broker() as (address, calls):
        command = ["node", "-e", MEMBER, address]
        done = subprocess.run(command, cwd=EXAMPLE, input="", capture_output=True, text=True, check=False)
    assert (done.returncode, len(calls)) == (1, len(FAILURES)), done.stderr


@pytest.fixture(scope="module")
def go_program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if shutil.which("go") is None:
        pytest.skip("go is not installed: the Go example is NOT tested here")
    built = tmp_path_factory.mktemp("go") / "worker"
    env = os.environ | {"PROTOC": f"{sys.executable} -m grpc_tools.protoc"}
    for command in (["./generate.sh"], ["go", "build", "-o", str(built), "."]):
        done = subprocess.run(
            command, cwd=EXAMPLES / "go", env=env, capture_output=True, text=True, timeout=600, check=False
        )
        assert done.returncode == 0, done.stderr
    return built


@pytest.fixture(params=["node", "go"])
def receiver(request: pytest.FixtureRequest) -> list[str]:
    """Return the command of one language's Receive example; skip if that language is not installed."""
    if request.param == "go":
        return [str(request.getfixturevalue("go_program"))]
    request.getfixturevalue("node_modules")
    return ["node", "receive.js"]


def run(*command: str, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        command, cwd=EXAMPLE, env=env, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done


def publish(cluster: LocalCluster, topic: str = "t", **options: Any) -> None:
    with holdfast.connect_sync(cluster.endpoints, **options) as bus:
        bus.create_topic(topic, partitions=3)
        bus.publish_many(topic, [value.encode() for value in VALUES])


@pytest.mark.release
@pytest.mark.timeout(700)
def test_a_group_is_worked_off_by_plain_calls(tmp_path: Path, receiver: list[str]) -> None:
    """Each program fails every record once, at whichever broker it asks."""
    with LocalCluster(tmp_path) as cluster:
        publish(cluster)
        for number, endpoint in enumerate(cluster.endpoints):
            assert sorted(run(*receiver, endpoint, "t", f"group-{number}").stdout.split()) == VALUES


class LossyRelay(bus_pb2_grpc.EventBusServicer):
    """Passes calls to a broker, loses the first and the third answer, and adds a refusal to the others."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._broker = bus_pb2_grpc.EventBusStub(channel)
        self.requests: list[bus_pb2.ReceiveRequest] = []

    def Receive(self, request: bus_pb2.ReceiveRequest, context: Any) -> bus_pb2.ReceiveResponse:
        answer: bus_pb2.ReceiveResponse = self._broker.Receive(request, timeout=30)
        self.requests.append(request)
        if len(self.requests) in (1, 3):
            context.abort(grpc.StatusCode.UNAVAILABLE, "the answer was lost")
        answer.settled.refused.add(token="some-token", error={"reason": "FENCED"})
        return answer


@pytest.mark.release
@pytest.mark.timeout(700)
def test_lost_answers_are_retried_and_refusals_reported(tmp_path: Path, receiver: list[str]) -> None:
    with (
        LocalCluster(tmp_path, size=1) as cluster,
        grpc.insecure_channel(cluster.endpoints[0]) as channel,
        ThreadPoolExecutor(1) as threads,
    ):
        publish(cluster)
        relay, server = LossyRelay(channel), grpc.server(threads)
        bus_pb2_grpc.add_EventBusServicer_to_server(relay, server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            done = run(*receiver, f"127.0.0.1:{port}", "t", "g")
        finally:
            server.stop(None).wait()
    assert sorted(done.stdout.split()) == VALUES
    first, first_again, second, second_again, *rest = relay.requests
    assert (first, second) == (first_again, second_again)
    assert second.settle.nacks
    assert len({each.request_id for each in (first, second, *rest)}) == 2 + len(rest)
    assert "FENCED some-token" in done.stderr


@pytest.mark.release
@pytest.mark.timeout(700)
@pytest.mark.parametrize("asks_leader", [False, True])
def test_plain_calls_outlast_the_loss_of_the_leader(tmp_path, receiver, asks_leader) -> None:
    with LocalCluster(tmp_path) as cluster:
        publish(cluster)
        leader = cluster.wait_leader()
        follower = next(broker for name, broker in cluster.brokers.items() if name != leader)
        asked = [cluster.brokers[leader], follower] if asks_leader else [follower]
        command = [*receiver, ",".join(broker.client_address for broker in asked), "t", "g"]
        with subprocess.Popen(command, cwd=EXAMPLE, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            first = program.stdout.readline()
            cluster.brokers[leader].kill()
            handled = (first + program.stdout.read()).split()
        assert program.returncode == 0
        assert set(handled) == set(VALUES)


@contextmanager
def secured(tmp_path: Path) -> Iterator[tuple[str, dict[str, str]]]:
    """Start a broker with records in node-filled; yield its address for tokens, and a caller's variables."""
    with LocalCluster(tmp_path, size=1, secure=True) as cluster:
        cluster.start()
        files = cluster.security.client_files()
        token = tmp_path / "token"
        with holdfast.connect_sync(cluster.endpoints, **files) as admin:
            for action in ("manage", "publish", "consume"):
                admin.allow("node", action, "node-*")  # type: ignore[arg-type]
            token.write_text(admin.create_token("node"))
        host, _, port = cluster.endpoints[0].rpartition(":")
        publish(cluster, "node-filled", **files)
        env = os.environ | {"HOLDFAST_CA": files["ca"], "HOLDFAST_TOKEN_FILE": str(token)}
        yield f"{host}:{int(port) - 1}", env


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.usefixtures("node_modules")
def test_the_node_client_authenticates_with_a_token(tmp_path: Path) -> None:
    with secured(tmp_path) as (address, env):
        done = run("node", "holdfast.js", address, "node-topic", "node-group", "5", env=env)
        assert json.loads(done.stdout)["refusal"] == "PERMISSION_DENIED"


@pytest.mark.release
@pytest.mark.timeout(700)
def test_plain_calls_carry_a_token(tmp_path: Path, receiver: list[str]) -> None:
    with secured(tmp_path) as (address, env):
        assert sorted(run(*receiver, address, "node-filled", "node-group", env=env).stdout.split()) == VALUES
