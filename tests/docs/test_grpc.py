"""The recipes of the page on gRPC work for a client that has nothing but gRPC."""

import re
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import grpc
import pytest
from google.protobuf import json_format

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from holdfast.testing import embedded_broker_sync
from holdfast.v1 import bus_pb2, bus_pb2_grpc

PAGE = (Path(__file__).resolve().parents[2] / "docs/reference/grpc.md").read_text()
POLICY = re.search(r"```json\n(.*?)```", PAGE, re.DOTALL)[1]
RECIPE = PAGE.partition("## Publish without duplicates")[2]
CREATE_TOPIC = shlex.split(re.search(r"^    holdfast (.*)", RECIPE, re.MULTILINE)[1])
REQUEST = re.search(r"-d '(.*?)'", RECIPE)[1]
PUBLISHERS = 12


def request_for(value):
    request = json_format.Parse(REQUEST, bus_pb2.PublishRequest())
    request.records[0].value = request.idempotency_keys[0] = value
    return request


def channel_to(addresses):
    return grpc.insecure_channel(f"ipv4:{','.join(addresses)}", [("grpc.service_config", POLICY)])


@pytest.mark.release
def test_the_policy_stores_each_record_once_although_the_leader_is_killed(tmp_path):
    busy, killed = threading.Semaphore(0), threading.Event()

    def publish(number, addresses):
        # Calls go to all brokers in turn, so some lose their connection, and others get a follower's error.
        offsets = {}
        with channel_to(addresses) as channel:
            bus = bus_pb2_grpc.EventBusStub(channel)
            while True:
                is_last = killed.is_set()
                value = f"{number}-{len(offsets)}".encode()
                offsets[value] = bus.Publish(request_for(value)).positions[0].offset
                if len(offsets) == 5:
                    busy.release()
                if is_last:
                    return offsets

    with LocalCluster(tmp_path, secure=False) as cluster, ThreadPoolExecutor(PUBLISHERS) as pool:
        assert run([*CREATE_TOPIC, "--endpoint", cluster.endpoints[0]]) == 0
        publishers = [pool.submit(publish, number, cluster.endpoints) for number in range(PUBLISHERS)]
        try:
            assert all(busy.acquire(timeout=30) for _ in publishers)
            cluster.brokers[cluster.wait_leader()].kill()
        finally:
            killed.set()
        acknowledged = [each for publisher in publishers for each in publisher.result().items()]

        value, offset = acknowledged[0]
        with channel_to(cluster.endpoints) as channel:
            (repeated,) = bus_pb2_grpc.EventBusStub(channel).Publish(request_for(value)).positions
        assert (repeated.offset, repeated.duplicate) == (offset, True)
        with holdfast.connect_sync(cluster.endpoints) as bus:
            stored = [(record.value, record.offset) for record in bus.replay("payments")]
        assert sorted(stored) == sorted(acknowledged)


@pytest.mark.release
def test_the_keepalives_end_an_idle_stream_from_a_frozen_broker(tmp_path):
    options = [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 5_000)]
    options += [(name, int(value)) for name, value in re.findall(r"`(grpc\.http2\.\w+)` set to (\d+)", PAGE)]
    with (
        LocalCluster(tmp_path, size=1, secure=False) as cluster,
        ThreadPoolExecutor(1) as pool,
        grpc.insecure_channel(cluster.endpoints[0], options) as channel,
    ):
        assert run([*CREATE_TOPIC, "--endpoint", cluster.endpoints[0]]) == 0
        request = bus_pb2.ReplayRequest(topic="payments", follow=True)
        reading = pool.submit(list, bus_pb2_grpc.EventBusStub(channel).Replay(request))
        # By default, grpcio slows its pings down after the second one without data.
        assert not wait([reading], timeout=35).done
        (broker,) = cluster.brokers.values()
        broker.pause()
        try:
            assert reading.exception(timeout=25).code() is grpc.StatusCode.UNAVAILABLE
        finally:
            broker.kill()


def test_the_common_mistakes_are_refused_and_their_cures_work():
    with embedded_broker_sync() as address, channel_to([address]) as channel:
        bus = bus_pb2_grpc.EventBusStub(channel)

        def topic(*arguments):
            assert run(["topic", *arguments, "--endpoint", address]) == 0

        topic(*CREATE_TOPIC[1:], "--idempotency-ttl", "none")
        with pytest.raises(grpc.RpcError, match="idempotency"):
            bus.Publish(request_for(b"a"))
        topic("update", "payments", "--idempotency-ttl", "1h")
        bus.Publish(request_for(b"a"))

        numbered = {"topic": "payments", "records": [{"value": b"b"}], "producer_id": 7}
        with pytest.raises(grpc.RpcError, match="partition"):
            bus.Publish(bus_pb2.PublishRequest(**numbered))
        bus.Publish(bus_pb2.PublishRequest(**numbered, partition=0))

        definition = {"topics": ["payments"], "dead_letter_topic": "payments.dead"}
        receive = bus_pb2.ReceiveRequest(group="ledger", wait_ms=10_000, definition=definition)
        with pytest.raises(grpc.RpcError, match=r"payments\.dead"):
            bus.Receive(receive)
        topic("create", "payments.dead")
        assert [each.record.value for each in bus.Receive(receive).records] == [b"a"]
