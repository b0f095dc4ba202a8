"""`holdfast security` makes, renews and judges certificates, and overwrites nothing."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from holdfast.certificates import Authority
from holdfast.certificates.directory import CertificateDirectory
from holdfast.cli.run import FAILED, USAGE, run


@pytest.fixture
def made(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    directory = tmp_path / "certificates"
    assert run(["security", "init", str(directory), "--node", "n1=host1,10.0.0.5", "--node", "n2"]) == 0
    capsys.readouterr()
    return directory


def shown(path: Path, capsys: pytest.CaptureFixture[str], status: int = 0) -> dict[str, Any]:
    assert run(["security", "show", str(path), "--json"]) == status
    return {found["name"]: found for found in map(json.loads, capsys.readouterr().out.splitlines())}


def test_init_makes_all_that_a_cluster_needs(made: Path, capsys: pytest.CaptureFixture[str]) -> None:
    found = shown(made, capsys)
    assert {name: each["kind"] for name, each in found.items()} == {
        "Holdfast": "authority",
        "n1": "broker",
        "n2": "broker",
        "admin": "client",
    }
    assert {"n1", "host1", "10.0.0.5"} <= set(found["n1"]["hosts"])
    assert {file.stat().st_mode & 0o777 for file in made.rglob("*.key")} == {0o600}


def test_nothing_is_overwritten(made: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = {file: file.read_bytes() for file in made.rglob("*.*")}
    again = (
        ["init", str(made)],
        ["issue", "admin", "--dir", str(made)],
        ["issue", "--node", "n1=host9", "--dir", str(made)],
        ["issue", "admin", "--node", "n9=host9", "--dir", str(made)],
    )
    for arguments in again:
        assert run(["security", *arguments]) == FAILED
        assert "already exists" in capsys.readouterr().err
    assert {file: file.read_bytes() for file in made.rglob("*.*")} == before


def test_a_failed_init_leaves_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "notes.txt").write_text("mine")
    assert run(["security", "init", str(tmp_path), "--node", "n1=host1", "--node", "n2=host2:7450"]) == FAILED
    assert "'host2:7450' has a port" in capsys.readouterr().err
    assert [file.name for file in tmp_path.iterdir()] == ["notes.txt"]
    assert run(["security", "init", str(tmp_path), "--node", "n1=host1"]) == 0


@pytest.mark.parametrize(
    "arguments",
    [
        ["init", "--node", "=host1"],
        ["init", "--node", "n1="],
        ["init", "--node", "n1=a", "--node", "n1=b"],
        ["init", "--days", "0"],
        ["issue"],
    ],
)
def test_wrong_usage(arguments: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(["security", *arguments]) == USAGE
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["Ada Löwe/7", "..", ".hidden", "a%2fb", "-", "*"])
def test_any_client_name_maps_to_a_safe_folder(made: Path, name: str) -> None:
    directory = CertificateDirectory(made)
    entry = directory.issue_client(name)
    assert entry.folder.parent == made / "clients"
    assert entry in directory.entries()
    assert directory.renew([name]) == [entry]


def test_renewed_certificates_keep_their_keys(made: Path) -> None:
    folder = made / "brokers" / "n1"
    old = {file.name: file.read_bytes() for file in folder.iterdir()}
    assert run(["security", "renew", "n1", "--dir", str(made)]) == 0
    new = {file.name: file.read_bytes() for file in folder.iterdir()}
    assert [name for name in old if new[name] != old[name]] == ["tls.crt"]


def test_an_authority_is_renewed_to_outlive_its_certificates(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = CertificateDirectory.create(tmp_path, {"n1": []}, ["admin"])
    short = Authority.load(*(file.read_bytes() for file in directory.authority_files)).renewed(
        ends=datetime.now(UTC) + timedelta(days=40)
    )
    directory.authority_files[0].write_bytes(short.cert)
    assert directory.issue_client("ada").folder.is_dir()
    ada = x509.load_pem_x509_certificate((tmp_path / "clients/ada/tls.crt").read_bytes())
    assert ada.not_valid_after_utc == short.ends
    directory.renew()
    ends = {name: found["until"] for name, found in shown(tmp_path, capsys).items()}
    assert ends["Holdfast"] > ends["ada"] > (datetime.now(UTC) + timedelta(days=360)).isoformat()
    assert len({file.read_bytes() for file in tmp_path.rglob("ca.crt")}) == 1


def test_show_names_the_problem_of_each_certificate(made: Path, capsys: pytest.CaptureFixture[str]) -> None:
    now, day = datetime.now(UTC), timedelta(days=1)
    authority = CertificateDirectory(made).authority()
    clients = made / "clients"
    authority.issue_client("late", begins=now - 2 * day, ends=now - day).write(clients / "late")
    authority.issue_client("early", begins=now + day, ends=now + 99 * day).write(clients / "early")
    authority.issue_client("soon", ends=now + 9.5 * day).write(clients / "soon")
    foreign = Authority.create("Elsewhere").issue_client("foreign").write(clients / "foreign")
    (foreign / "ca.crt").write_bytes(authority.cert)
    for name in ("open", "swapped", "keyless", "garbled"):
        authority.issue_client(name).write(clients / name)
    (clients / "open" / "tls.key").chmod(0o644)
    (clients / "swapped" / "tls.key").write_bytes((clients / "open" / "tls.key").read_bytes())
    (clients / "keyless" / "tls.key").unlink()
    (clients / "garbled" / "tls.key").write_text("-----BEGIN PRIVATE KEY-----")
    found = {name: each["problems"] for name, each in shown(made, capsys, FAILED).items() if each["problems"]}
    expected = {
        "late": "it has expired",
        "early": "it is not valid before",
        "soon": "it ends in 9 days",
        "foreign": "Elsewhere, which signed it, is not among the authorities",
        "open": "every user of this machine may read its key",
        "swapped": "belongs to another certificate",
        "keyless": "cannot be read: No such file",
        "garbled": "has no key in PEM",
    }
    assert found.keys() == expected.keys()
    for name, words in expected.items():
        assert words in found[name][0]


def test_show_accepts_a_folder_or_a_certificate_file(made: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert shown(made / "brokers" / "n1", capsys).keys() == {"n1"}
    assert shown(made / "authority" / "ca.crt", capsys).keys() == {"Holdfast"}
    for path, words in ((made / "none", "No such file"), (made / "clients" / ".gitignore", "no certificate")):
        assert run(["security", "show", str(path)]) == FAILED
        assert words in capsys.readouterr().err


def test_if_not_exists_creates_only_missing_certificates(
    made: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    authority = CertificateDirectory(made).authority()
    old = authority.issue_client("old", ends=datetime.now(UTC) + timedelta(days=9)).write(
        made / "clients/old"
    )
    before = {file: file.read_bytes() for file in made.rglob("*.*")}
    for _ in range(2):
        command = [
            "security",
            "init",
            str(made),
            "--if-not-exists",
            "--node",
            "n1",
            "--node",
            "n3",
            "--admin",
            "eva",
        ]
        assert run(command) == 0
    capsys.readouterr()
    after = {file: file.read_bytes() for file in made.rglob("*.*")}
    assert [file for file in before if after[file] != before[file]] == [old / "tls.crt"]
    assert {file.parent.name for file in after.keys() - before.keys()} == {"n3", "eva"}
    assert {each["name"] for each in shown(made, capsys).values()} >= {
        "n1",
        "n2",
        "n3",
        "admin",
        "eva",
        "old",
    }
