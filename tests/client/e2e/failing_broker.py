"""A server that fails with each kind of error that a client must retry, and then with a final one."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import grpc
from google.rpc import error_details_pb2, status_pb2

from holdfast.v1 import bus_pb2_grpc

Code = grpc.StatusCode
_OURS = error_details_pb2.ErrorInfo(domain="holdfast", reason="ANY")
FAILURES = [
    *((code, []) for code in (Code.UNKNOWN, Code.INTERNAL, Code.CANCELLED, Code.PERMISSION_DENIED)),
    (Code.NOT_FOUND, [error_details_pb2.ErrorInfo(domain="proxy.example")]),
    (Code.DATA_LOSS, [_OURS, error_details_pb2.RetryInfo()]),
    (Code.UNAVAILABLE, [_OURS]),
]


class _Failing(bus_pb2_grpc.EventBusServicer):
    def __init__(self):
        self.calls = []

    def Receive(self, request, context):
        code, details = FAILURES[min(len(self.calls), len(FAILURES) - 1)]
        self.calls.append(code)
        if details:
            status = status_pb2.Status(code=code.value[0], message="failed")
            for each in details:
                status.details.add().Pack(each)
            context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
        context.abort(code, "failed")

    Subscribe = Receive


@contextmanager
def failing_broker():
    """Yield the server's address, and the list of the codes that it has sent."""
    with ThreadPoolExecutor(1) as threads:
        failing, server = _Failing(), grpc.server(threads)
        bus_pb2_grpc.add_EventBusServicer_to_server(failing, server)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"127.0.0.1:{port}", failing.calls
        finally:
            server.stop(None).wait()
