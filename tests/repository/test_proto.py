"""The .proto files as somebody sees them who writes a client in another language."""

from __future__ import annotations

import shutil
import subprocess
import sys
from importlib.resources import files
from pathlib import Path

import pytest
from google.protobuf import descriptor_pb2, message_factory
from grpc_tools import protoc

from holdfast.chaos import released
from holdfast.errors import NoLeaderError
from holdfast.rpc.node.status import to_status
from scripts import proto

ROOT = Path(__file__).resolve().parents[2]
PUBLIC = ROOT / "proto"
BUF = ROOT / "scripts" / "buf"


@pytest.fixture(scope="module")
def public(tmp_path_factory: pytest.TempPathFactory) -> dict[str, descriptor_pb2.FileDescriptorProto]:
    """The contract, compiled from its own folder and nothing else."""
    out = tmp_path_factory.mktemp("proto") / "set"
    arguments = [
        "protoc",
        f"-I{PUBLIC}",
        f"-I{files('grpc_tools') / '_proto'}",
        f"--descriptor_set_out={out}",
    ]
    sources = sorted((PUBLIC / "holdfast/v1").glob("*.proto"))
    assert protoc.main([*arguments, "--include_imports", *map(str, sources)]) == 0
    return {file.name: file for file in descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file}


def test_clients_get_no_messages_of_brokers(public: dict[str, descriptor_pb2.FileDescriptorProto]) -> None:
    names = {message.name for file in public.values() for message in file.message_type}
    assert "PublishRequest" in names
    assert not names & {"PeerFrame", "AppendEntries", "Op", "AppendOp", "OpResult"}


def test_go_and_java_need_no_options_of_their_own(
    public: dict[str, descriptor_pb2.FileDescriptorProto],
) -> None:
    for file in public.values():
        assert file.package == "holdfast.v1"
        assert file.options.go_package == "holdfast/v1;holdfastv1", file.name
        assert (file.options.java_package, file.options.java_multiple_files) == ("holdfast.v1", True), (
            file.name
        )


def test_the_shipped_files_decode_every_detail_of_an_error(tmp_path) -> None:
    roots = [f"-I{PUBLIC}", f"-I{files('grpc_tools') / '_proto'}"]
    sources = map(str, (PUBLIC / "google/rpc").glob("*.proto"))
    out = tmp_path / "set"
    assert protoc.main(["protoc", *roots, f"--descriptor_set_out={out}", "--include_imports", *sources]) == 0
    types = message_factory.GetMessages(descriptor_pb2.FileDescriptorSet.FromString(out.read_bytes()).file)

    sent = to_status(NoLeaderError("no leader", metadata={"field": "topic"})).SerializeToString()
    details = types["google.rpc.Status"].FromString(sent).details
    info, retry, request = (types[each.TypeName()].FromString(each.value) for each in details)
    assert (info.domain, info.reason) == ("holdfast", "NO_LEADER")
    assert retry.HasField("retry_delay")
    assert request.field_violations[0].field == "topic"


def test_the_check_finds_stale_code_and_only_a_run_without_it_writes(tmp_path, monkeypatch) -> None:
    kept = shutil.copytree(ROOT / proto.PACKAGE, tmp_path / proto.PACKAGE) / "records_pb2.py"
    monkeypatch.setattr(proto, "ROOT", tmp_path)
    fresh = kept.read_text()
    kept.write_text(stale := fresh.replace("ttempts", "ttempt_"))

    monkeypatch.setattr(sys, "argv", ["proto.py", "--check"])
    assert (proto.main(), kept.read_text()) == (1, stale)
    monkeypatch.setattr(sys, "argv", ["proto.py"])
    assert (proto.main(), kept.read_text()) == (0, fresh)


@pytest.fixture(scope="module")
def buf():
    """Run buf in the repository's root, and return its exit status and its output."""
    if shutil.which("npm") is None:
        pytest.skip("npm is not installed: the .proto files are NOT checked here")
    program = BUF / "node_modules" / ".bin" / "buf"
    if not program.exists():
        subprocess.run(
            ["npm", "ci", "--ignore-scripts"], cwd=BUF, check=True, capture_output=True, timeout=200
        )

    def run(*arguments):
        ran = subprocess.run(
            [program, *arguments], cwd=ROOT, capture_output=True, text=True, timeout=60, check=False
        )
        return ran.returncode, ran.stdout + ran.stderr

    return run


@pytest.mark.timeout(300)
def test_buf_has_nothing_to_say(buf) -> None:
    assert buf("lint") == (0, "")


@pytest.mark.timeout(300)
def test_buf_finds_nothing_that_breaks_the_last_release(buf, tmp_path) -> None:
    release = released.source(released.LAST_RELEASE)
    assert buf("breaking", "--against", release) == (0, "")

    # The same check refuses a renamed field and a removed call, so the rules in buf.yaml are in force.
    shutil.copy(ROOT / "buf.yaml", tmp_path)
    records = shutil.copytree(PUBLIC, tmp_path / "proto") / "holdfast/v1/records.proto"
    records.write_text(records.read_text().replace("uint32 attempts =", "uint32 tries ="))
    bus = records.with_name("bus.proto")
    bus.write_text(bus.read_text().replace("rpc GetCut(", "// rpc GetCut("))
    status, said = buf("breaking", tmp_path, "--against", release)
    assert status != 0
    assert "attempts" in said
    assert "GetCut" in said
