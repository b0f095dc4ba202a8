"""A process that only puts events loads no client, and still gets the patch if it uses gRPC later."""

import subprocess
import sys

import pytest

from benchmarks.web_process import PROGRAMS, weigh

HEAVY = (
    "grpc",
    "google.protobuf",
    "opentelemetry",
    "zstandard",
    "django_tasks",
    "holdfast.conditions",
    "holdfast.client.handlers",
)


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads /proc")
@pytest.mark.parametrize("framework", PROGRAMS)
def test_a_web_process_loads_no_client(framework):
    modules = weigh(PROGRAMS[framework], with_outbox=True, variables={}).modules
    assert "holdfast.outbox.rows" in modules
    assert [name for name in HEAVY if name in modules] == []


@pytest.mark.parametrize(
    "imports",
    [
        "from holdfast.outbox import PostgresOutbox; assert 'grpc' not in sys.modules",
        "import holdfast.client, importlib.util; assert importlib.util.find_spec('grpc').origin",
        "import grpc; from holdfast.outbox import SqliteOutbox",
        "from holdfast.client.process import grpc_core",
    ],
)
def test_a_library_that_imports_grpc_later_finds_it_patched(imports):
    code = f"""
import sys
{imports}
import grpc
print(type(grpc._cython.cygrpc.threading).__module__, type(grpc.__loader__).__name__)
"""
    printed = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert printed == "holdfast.client.process.poller SourceFileLoader\n"
