"""Fulfils the contract of the drill ``clients`` with the generated stub alone, or makes a typical mistake.

usage: python stub_client.py [MISTAKE ...]
"""

import os
import signal
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import cycle
from pathlib import Path

import grpc

from holdfast.v1 import bus_pb2, bus_pb2_grpc, records_pb2

MISTAKES = set(sys.argv[1:])
ATTEMPT_SECONDS = 3


class Bus:
    """Repeats each call until it succeeds, and opens a new connection after each failure."""

    def __init__(self):
        self._addresses = cycle(os.environ["HOLDFAST_ENDPOINTS"].split(","))
        self._stub = self._connect()

    def _connect(self):
        address, options = next(self._addresses), [("grpc.use_local_subchannel_pool", 1)]
        if "HOLDFAST_CA" not in os.environ:
            return bus_pb2_grpc.EventBusStub(grpc.insecure_channel(address, options))
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials(Path(os.environ["HOLDFAST_CA"]).read_bytes()),
            grpc.access_token_call_credentials(Path(os.environ["HOLDFAST_TOKEN_FILE"]).read_text().strip()),
        )
        return bus_pb2_grpc.EventBusStub(grpc.secure_channel(address, credentials, options))

    def call(self, method, request):
        timeout = None if MISTAKES & {"no-deadline", f"no-{method.lower()}-deadline"} else ATTEMPT_SECONDS
        while True:
            try:
                return getattr(self._stub, method)(request, timeout=timeout)
            except grpc.RpcError as error:
                print(method, error.code(), error.details(), file=sys.stderr)
                if "no-retry" in MISTAKES:
                    os._exit(1)
                self._stub = self._connect()
                time.sleep(0.1)


def say(line):
    os.write(1, f"{line}\n".encode())


def publish(bus):
    for line in open(0, "rb", buffering=0):  # noqa: SIM115
        key, value = line.split()
        request = bus_pb2.PublishRequest(
            topic=os.environ["TOPIC"],
            records=[records_pb2.Record(key=key, value=value)],
            idempotency_keys=[] if "no-idempotency-key" in MISTAKES else [value],
        )
        bus.call("Publish", request)
        say(f"published {value.decode()}")


def handle(record, replay):
    value = record.value.decode()
    if replay:
        say(f"replayed {value} {replay}")
        return
    _, milliseconds, failures = map(int, value.split(":"))
    say(f"started {value} {record.attempts}")
    time.sleep(milliseconds / 1000)
    if record.attempts < failures:
        raise RuntimeError("not yet")
    say(f"finished {value}")


def handle_all(bus, pool, response):
    runs = {each.token: pool.submit(handle, each.record, response.replay) for each in response.records}
    if "early-ack" in MISTAKES:
        return bus_pb2.SettleRequest(acks=runs)
    lease = response.ack_timeout_ms
    while wait(runs.values(), timeout=lease / 4000).not_done:
        if "no-extension" not in MISTAKES:
            extensions = [bus_pb2.ExtendedRecord(token=token, by_ms=lease) for token in runs]
            bus.call("Settle", bus_pb2.SettleRequest(extensions=extensions))
    return bus_pb2.SettleRequest(
        acks=[token for token, run in runs.items() if not run.exception()],
        nacks=[bus_pb2.FailedRecord(token=token) for token, run in runs.items() if run.exception()],
    )


def consume(bus, stopping):
    outcomes = bus_pb2.SettleRequest()
    with ThreadPoolExecutor(10) as pool:
        while not stopping.is_set():
            request = bus_pb2.ReceiveRequest(
                group=os.environ["GROUP"],
                max_records=10,
                wait_ms=1000,
                request_id="" if "no-request-id" in MISTAKES else uuid.uuid4().hex,
                settle=outcomes,
                takes_replays=True,
            )
            outcomes = handle_all(bus, pool, bus.call("Receive", request))
    if "no-last-settle" not in MISTAKES:
        bus.call("Settle", outcomes)


if __name__ == "__main__":
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    threading.Thread(target=publish, args=[Bus()], daemon=True).start()
    consume(Bus(), stopping)
