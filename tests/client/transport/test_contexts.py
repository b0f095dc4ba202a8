"""Which cluster is meant, and what is shown there: arguments, the environment, contexts, this machine."""

from __future__ import annotations

import os
import re
import stat
import subprocess
import sys
import threading
from pathlib import Path

import grpc
import pytest

import holdfast
from holdfast.contexts.file import MAX_CONTEXTS, ContextFile, Contexts, find, find_for_program
from holdfast.contexts.local_addresses import LOCAL
from holdfast.contexts.target import Target
from holdfast.errors import ConfigurationError, InvalidArgumentError
from holdfast.testing import TestBus

PROD = Target(endpoints="prod:7453", ca="/prod/ca", cert="/prod/cert", key="/prod/key")
TEST = Target(endpoints="test:7452", ca="/test/ca", token_file="/test/token")


@pytest.fixture
def home(tmp_path: Path) -> dict[str, str]:
    """An environment whose user has two contexts, and uses ``test``."""
    environment = {"XDG_CONFIG_HOME": str(tmp_path / "config")}
    with ContextFile.of(environment).change() as contexts:
        contexts.add("prod", PROD)
        contexts.add("test", TEST)
        contexts.current = "test"
    return environment


def test_the_default_target_is_this_machine(tmp_path: Path) -> None:
    nowhere = {"HOME": str(tmp_path)}
    assert find(Target(), None, nowhere).endpoints == list(LOCAL)
    token = find(Target(), None, nowhere | {"HOLDFAST_TOKEN_FILE": "t"})
    assert list(token.endpoints or ()) == ["127.0.0.1:7452", "127.0.0.1:7462", "127.0.0.1:7472"]
    certificate = find(Target(cert="c", key="k"), None, nowhere)
    assert "127.0.0.1:7453" in (certificate.endpoints or ())


def test_arguments_override_the_environment_and_the_current_context(home: dict[str, str]) -> None:
    assert find(Target(), None, home) == TEST
    assert find(Target(), None, home | {"HOLDFAST_CONTEXT": "prod"}) == PROD
    assert find(Target(), "prod", home | {"HOLDFAST_CONTEXT": "test"}) == PROD
    around = home | {"HOLDFAST_ENDPOINTS": "other:1", "HOLDFAST_CA": "/other/ca"}
    assert find(Target(), None, around) == Target(endpoints="other:1", ca="/other/ca")
    assert find(Target(), "prod", around) == PROD
    assert find(Target(), "", around) == Target()
    # A program that names an address gets its certificate from a context that is named for it.
    named = find(Target(endpoints="n3.prod:7453"), None, home | {"HOLDFAST_CONTEXT": "prod"})
    assert (named.endpoints, named.cert) == ("n3.prod:7453", "/prod/cert")
    # The one that happens to be in use has no say where an address is known.
    assert find(Target(endpoints="a:1"), None, home) == Target(endpoints="a:1")


def test_a_certificate_and_a_token_are_not_mixed(home: dict[str, str]) -> None:
    found = find(Target(token="mine"), "prod", home)
    assert (found.token, found.cert, found.key, found.ca) == ("mine", None, None, "/prod/ca")
    found = find(Target(), "test", home | {"HOLDFAST_CERT": "c", "HOLDFAST_KEY": "k"})
    assert (found.token_file, found.cert) == ("/test/token", None)


def test_an_empty_argument_is_refused_and_not_treated_as_missing(
    home: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """``ca=os.environ.get("CA", "")`` must not end in plain text."""
    monkeypatch.setenv("XDG_CONFIG_HOME", home["XDG_CONFIG_HOME"])
    for given in ({"ca": ""}, {"token": ""}):
        with pytest.raises(InvalidArgumentError, match="empty"):
            holdfast.connect("a:1", **given)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgumentError, match="host:port"):
        holdfast.connect("")


def test_connect_finds_the_context(home: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", home["XDG_CONFIG_HOME"])
    for name in ("HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS"):
        monkeypatch.delenv(name, raising=False)
    assert holdfast.connect().options.token_file is None
    assert holdfast.connect(context="prod").options.cert == "/prod/cert"
    assert holdfast.connect("a:1").options.ca is None
    with pytest.raises(ConfigurationError, match=r"no context is called 'pord'; there are: prod, test"):
        holdfast.connect(context="pord")


@pytest.fixture
def selected(home, monkeypatch):
    """Select a context in this process, and fail the test if a client makes a channel to any address."""
    monkeypatch.setenv("XDG_CONFIG_HOME", home["XDG_CONFIG_HOME"])
    for name in ("HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS"):
        monkeypatch.delenv(name, raising=False)
    for name in ("insecure_channel", "secure_channel"):
        monkeypatch.setattr(grpc.aio, name, lambda *_, **__: pytest.fail("the program has connected"))


REFUSAL = "HOLDFAST_CONTEXT=test .* HOLDFAST_ENDPOINTS"


@pytest.mark.usefixtures("selected")
async def test_a_program_takes_neither_the_selected_context_nor_the_local_brokers():
    with pytest.raises(ConfigurationError, match=REFUSAL):
        await holdfast.connect().start()


@pytest.mark.usefixtures("selected")
def test_a_blocking_client_refuses_too_but_works_on_a_test_bus():
    with pytest.raises(ConfigurationError, match=REFUSAL):
        holdfast.connect_sync()
    bus = holdfast.connect_sync(lazy=True)
    with TestBus(bus):
        bus.create_topic("orders")
        bus.publish("orders", "one")
    with pytest.raises(ConfigurationError, match=REFUSAL):
        holdfast.connect_sync(lazy=True).publish("orders", "two")


def test_a_worker_ends_instead_of_taking_the_selected_context(home, tmp_path):
    (tmp_path / "app.py").write_text(
        "import grpc, holdfast\n"
        "del grpc.aio.insecure_channel, grpc.aio.secure_channel  # A missing refusal must reach no broker.\n"
        "bus = holdfast.connect()\n"
        "@bus.subscriber('orders', group='billing')\n"
        "async def bill(order: dict) -> None: ...\n"
    )
    env = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")} | home
    command = [sys.executable, "-m", "holdfast.cli", "run", "app:bus"]
    done = subprocess.run(
        command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 1
    assert re.search(REFUSAL, done.stderr)
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("variables", [{"HOLDFAST_CONTEXT": "prod"}, {"HOLDFAST_ENDPOINTS": "a:1"}])
def test_a_program_takes_a_cluster_that_is_named(home, variables):
    assert find_for_program(Target(), None, home | variables) == (find(Target(), None, home | variables), "")


def test_the_context_file_is_private_to_its_owner(home: dict[str, str]) -> None:
    file = ContextFile.of(home).path
    assert file is not None
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700
    file.chmod(0o666)
    with pytest.raises(ConfigurationError, match="chmod 600"):
        ContextFile.of(home).read()


def test_a_change_keeps_a_symbolic_link_to_the_file(home: dict[str, str], tmp_path: Path) -> None:
    file = ContextFile.of(home).path
    assert file is not None
    kept = file.rename(tmp_path / "kept.json")
    file.symlink_to(kept)
    with ContextFile.of(home).change() as contexts:
        contexts.remove("prod")
    assert file.is_symlink()
    assert "prod" not in kept.read_text()


@pytest.mark.parametrize(
    "content", ["", "[]", "{", '{"contexts": {"a": 1}}', '{"contexts": {"a": {"ca": "x"}}}']
)
def test_a_damaged_file(home: dict[str, str], content: str) -> None:
    file = ContextFile.of(home).path
    assert file is not None
    file.write_text(content)
    with pytest.raises(ConfigurationError, match="is damaged"):
        ContextFile.of(home).read()


def test_a_change_that_fails_leaves_the_file(home: dict[str, str]) -> None:
    def remove_two() -> None:
        with ContextFile.of(home).change() as contexts:
            contexts.remove("prod")
            contexts.remove("none")

    with pytest.raises(ConfigurationError):
        remove_two()
    assert set(ContextFile.of(home).read().targets) == {"prod", "test"}


def test_changes_at_the_same_time_are_all_kept(home: dict[str, str]) -> None:
    def add(number: int) -> None:
        with ContextFile.of(home).change() as contexts:
            contexts.add(f"c{number}", TEST)

    threads = [threading.Thread(target=add, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(ContextFile.of(home).read().targets) == 10


def test_names_and_their_number() -> None:
    contexts = Contexts()
    for wrong in ("", ".a", "a b", "a/b", "ä", "x" * 64, "a\n"):
        with pytest.raises(InvalidArgumentError, match="no name"):
            contexts.add(wrong, TEST)
    for number in range(MAX_CONTEXTS):
        contexts.add(f"c{number}", TEST)
    contexts.add("c1", PROD)
    with pytest.raises(InvalidArgumentError, match="remove one"):
        contexts.add("more", TEST)
