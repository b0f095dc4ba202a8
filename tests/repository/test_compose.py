"""The containers' files agree with each other and with the settings; without an engine the drill says so."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement

from holdfast.chaos.compose import find_compose
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS
from holdfast.cli.run import run
from holdfast.rpc import settings

ROOT = Path(__file__).resolve().parents[2]
COMPOSE = (ROOT / "docker-compose.yml").read_text()
SECURE = (ROOT / "docker-compose.secure.yml").read_text()
DOCKERFILE = (ROOT / "Dockerfile").read_text()


def test_drill_says_clearly_that_there_is_no_engine(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "holdfast.chaos.compose_test"],
        env={name: value for name, value in os.environ.items() if name != "DOCKER_HOST"}
        | {"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2
    assert "no Docker engine is reachable" in done.stderr
    assert len(done.stderr.splitlines()) == 1


@pytest.mark.release
@pytest.mark.timeout(1800)
def test_containers_lose_their_leader_and_no_record() -> None:
    if find_compose() is None:
        pytest.skip(
            "no Docker engine is reachable, or Compose is missing: the containers are NOT tested here"
        )
    subprocess.run([sys.executable, "-m", "holdfast.chaos.compose_test"], cwd=ROOT, check=True)


def test_settings_in_the_containers_are_valid() -> None:
    image = dict(re.findall(r"(HOLDFAST_\w+)=(\S+?)(?: \\)?$", DOCKERFILE, re.MULTILINE))
    shared = dict(re.findall(r'^  (HOLDFAST_\w+): "?(.+?)"?$', COMPOSE, re.MULTILINE))
    nodes = re.findall(r"^      HOLDFAST_NODE_ID: (\w+)$", COMPOSE, re.MULTILINE)
    assert nodes == ["n1", "n2", "n3"]
    for node in nodes:
        loaded = settings.load(env=image | shared | {"HOLDFAST_NODE_ID": node})
        settings.check_listening(loaded)
        assert set(loaded.members) == set(nodes)
        assert loaded.watchdog.exit_ms > loaded.watchdog.stuck_ms > 0
        assert loaded.members[node].client == f"{node}:{loaded.client_listen_address.port}"
        assert loaded.members[node].peer == f"{node}:{loaded.peer_listen_address.port}"


def test_after_a_restore_no_empty_broker_founds_a_cluster() -> None:
    usual = yaml.safe_load(COMPOSE)["services"]
    for node, service in yaml.safe_load((ROOT / "docker-compose.restore.yml").read_text())[
        "services"
    ].items():
        env = usual[node]["environment"] | service["environment"]
        loaded = settings.load(env={name: str(value) for name, value in env.items()})
        assert (bool(loaded.members), loaded.join_only) == (node != "n1", node != "n1")


def test_one_service_builds_the_image_and_none_pulls_it() -> None:
    files = [yaml.safe_load(text) for text in (COMPOSE, SECURE)]
    services = [service for file in files for service in file["services"].values()]
    (build,) = [service["build"] for service in services if "build" in service]
    assert build["network"] == "${BUILD_NETWORK:-default}"
    assert {each.get("pull_policy") for each in services if each.get("image") == "holdfast:local"} == {
        "never"
    }
    # Compose warns about this key at each command.
    assert not any("version" in file for file in files)


def test_the_image_gets_every_extra_for_users() -> None:
    assert "python requirements.py pyproject.toml > requirements.txt" in DOCKERFILE
    assert "!scripts/requirements.py" in (ROOT / ".dockerignore").read_text().split()
    command = [sys.executable, "scripts/requirements.py", "pyproject.toml"]
    listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    names = {Requirement(line).name for line in listed.splitlines()}
    assert {"grpcio", "obstore", "PyJWT", "psycopg", "sqlalchemy"} <= names
    assert not {"pytest", "redis"} & names


def test_published_ports_are_those_the_command_line_tries() -> None:
    published = re.findall(r'"127\.0\.0\.1:\$\{N\d_PORT:-(\d+)\}:7450"', COMPOSE)
    assert [f"127.0.0.1:{port}" for port in published] == DEFAULT_ENDPOINTS.split(",")


def test_the_second_file_makes_the_brokers_secure(tmp_path: Path) -> None:
    """Its certificates are made by the command that it names, and are where the settings look for them."""
    made = re.search(r"^    command: \[(.+)\]$", SECURE, re.MULTILINE)
    assert made
    command = [str(tmp_path) if word == "/certificates" else word for word in made[1].split(", ")]
    for _ in range(2):  # each `up` runs it
        assert run(command) == 0
    image = dict(re.findall(r"(HOLDFAST_\w+)=(\S+?)(?: \\)?$", DOCKERFILE, re.MULTILINE))
    shared = dict(re.findall(r'^  (HOLDFAST_\w+): "?(.+?)"?$', COMPOSE + SECURE, re.MULTILINE))
    for node in ("n1", "n2", "n3"):
        service = SECURE.partition(f"\n  {node}:\n")[2].partition("volumes:")[0]
        own = dict(re.findall(r"^      (HOLDFAST_\w+): (.+)$", service, re.MULTILINE))
        loaded = settings.load(env=image | shared | own | {"HOLDFAST_NODE_ID": node})
        assert not loaded.insecure
        assert loaded.tls.only
        assert loaded.auth.required
        assert (tmp_path / "clients" / loaded.auth.admins).is_dir()
        for file in (loaded.tls.cert, loaded.tls.key, loaded.tls.ca):
            path = tmp_path / Path(file).relative_to("/certificates")
            assert path.parent.name == node
            assert path.exists()
        assert re.findall(r":(\d+)\"", service) == ["7452", "7453"]


def mounts(service, volumes):
    """Return the folder that stands for each mount point of a service."""
    pairs = [each.split(":")[:2] for each in service["volumes"]]
    return {target: volumes / name for name, target in pairs}


def run_once(service, volumes):
    """Run the command of a service that exits, with folders in place of its volumes."""
    command = [word.replace("$$", "$") for word in service["command"]]
    folders = mounts(service, volumes)
    for folder in folders.values():
        folder.mkdir(exist_ok=True)
    shutil.rmtree(root := volumes.with_name("root"), ignore_errors=True)
    for target, folder in folders.items():
        link = root / target.lstrip("/")
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(folder)
    command = [re.sub(r"/(certificates|issued)\b", rf"{root}/\1", word) for word in command]
    if "entrypoint" in service:
        subprocess.run([*service["entrypoint"], *command], check=True)
    else:
        assert run(command) == 0


def test_a_service_sees_only_its_own_key_and_gets_renewed_certificates(tmp_path):
    services = yaml.safe_load(SECURE)["services"]
    (volumes := tmp_path / "volumes").mkdir()
    issued = volumes / "certificates"
    for days in ("400", "500"):
        for service in services.values():
            if "command" in service:
                run_once(service, volumes)
        for name in ("n1", "n2", "n3", "console"):
            seen = {
                f"{target}/{file.relative_to(folder)}": file
                for target, folder in mounts(services[name], volumes).items()
                for file in folder.rglob("*")
                if file.is_file()
            }
            keys = [path for path, file in seen.items() if b"PRIVATE KEY" in file.read_bytes()]
            assert keys == ([] if name == "console" else [f"/certificates/brokers/{name}/tls.key"])
            assert all(seen[key].stat().st_mode & 0o077 == 0 for key in keys)
            assert seen.keys() == {each for each in services[name]["environment"].values() if "/" in each}
            for path, file in seen.items():
                assert file.read_bytes() == (issued / Path(path).relative_to("/certificates")).read_bytes()
            assert services[name]["depends_on"] == {
                "distribute": {"condition": "service_completed_successfully"}
            }
        assert run(["security", "renew", "--dir", str(issued), "--days", days]) == 0


@pytest.mark.skipif(shutil.which("docker-compose") is None, reason="Compose is not installed")
def test_compose_takes_both_files() -> None:
    files = [word for name in ("docker-compose.yml", "docker-compose.secure.yml") for word in ("-f", name)]
    done = subprocess.run(
        ["docker-compose", *files, "config"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("HOLDFAST_TLS_CERT") == 3


def test_the_console_listens_on_the_port_that_is_published_on_loopback() -> None:
    console = yaml.safe_load(COMPOSE.replace("${CONSOLE_PORT:-7480}", "8000"))["services"]["console"]
    assert "0.0.0.0:8000" in console["command"]
    assert console["environment"]["HOLDFAST_INSECURE"] == "true"
    assert console["ports"] == ["127.0.0.1:8000:8000"]
    assert "127.0.0.1:8000/" in console["healthcheck"]["test"][-1]
