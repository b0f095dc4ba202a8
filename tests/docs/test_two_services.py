"""The guide "Two services" runs as it is printed, whichever service is deployed first."""

import importlib
import shlex
import subprocess
import sys
from contextlib import chdir
from functools import partial

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.testing import TestBus
from tests.docs.guide import blocks, run_block
from tests.support.waiting import eventually_sync

below = partial(blocks, "build/two-services.md")
APPLY_SHOP, APPLY_BILLING, RUN, CHECK, CHECK_TYPE = "".join(below("Deploy", "sh")).splitlines()
MODULES = {"shop": "shop_events", "billing": "billing_worker"}
ORDER = {"id": 1, "customer": "ada", "cents": 1250}


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    for service, heading in ("shop", "The owner"), ("billing", "The reader"):
        (folder := tmp_path / service).mkdir()
        (folder / f"{MODULES[service]}.py").write_text(below(heading)[0])
        (folder / "bus.toml").write_text(below(heading, "toml")[0])
    yield
    for name in MODULES.values():
        sys.modules.pop(name, None)


@pytest.fixture
def run(commands):
    def in_folder(service, line, status=0):
        sys.modules.pop(MODULES[service], None)
        with chdir(service):
            return commands(line, status=status)

    return in_folder


async def test_the_reader_is_tested_without_the_owner(tmp_path, monkeypatch, capsys):
    monkeypatch.syspath_prepend(tmp_path / "billing")
    monkeypatch.chdir("billing")
    await run_block(
        below("The reader")[1], TestBus=TestBus, bus=importlib.import_module("billing_worker").bus
    )
    assert capsys.readouterr().out == "billed 1 1250\n"


@pytest.mark.parametrize("reader_is_first", [False, True])
def test_either_service_may_come_first_and_the_owner_keeps_its_options(run, commands, reader_is_first):
    if reader_is_first:
        assert "left to its worker" in run("billing", APPLY_BILLING).err
        run("billing", CHECK, status=1)
    run("shop", APPLY_SHOP)
    assert run("billing", APPLY_BILLING).err == ""
    run("billing", CHECK)
    run("shop", f"{APPLY_SHOP} --check")
    assert commands.bus.topic("shop.orders").idempotency_ttl_ms


def test_fields_come_and_go_in_the_guides_order(run, commands, tmp_path):
    def edit(service, old, new):
        module = tmp_path / service / f"{MODULES[service]}.py"
        module.write_text(module.read_text().replace(old, new))

    run("shop", APPLY_SHOP)
    commands.bus.publish("shop.orders", ORDER)
    edit("shop", "cents: int", "cents: int\n    tax: int = 0")
    run("shop", APPLY_SHOP)
    commands.bus.publish("shop.orders", ORDER | {"tax": 7})
    run("billing", CHECK_TYPE)
    edit("billing", "cents: int", "cents: int\n    tax: int")
    run("billing", CHECK_TYPE, status=1)
    edit("billing", "tax: int", "tax: int = 0")
    edit("shop", "    customer: str\n", "")
    run("shop", APPLY_SHOP)
    commands.bus.publish("shop.orders", {"id": 3, "cents": 5})
    run("billing", CHECK_TYPE)


@pytest.fixture
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("cluster"), size=1, secure=True) as running:
        yield running


@pytest.fixture
def broker(cluster):
    return cluster.endpoints[0]


@pytest.mark.release
def test_the_reader_comes_first_on_a_secure_cluster(cluster, environment, tmp_path):
    def start(identity, line, output=subprocess.PIPE):
        files = cluster.security.client_files(identity)
        own = environment | {f"HOLDFAST_{name.upper()}": it for name, it in files.items()}
        folder = identity if identity in MODULES else None
        return subprocess.Popen(shlex.split(line), cwd=folder, env=own, stdout=output, stderr=output)

    def finish(identity, line, status=0):
        with start(identity, line) as process:
            printed = process.communicate()
        assert process.returncode == status, printed

    for line in below("Grants", "sh")[0].splitlines():
        finish("admin", line)
    finish("billing", APPLY_BILLING)
    log = tmp_path / "worker.log"
    with log.open("w") as output, start("billing", RUN, output) as worker:
        try:
            eventually_sync(lambda: "waits for topic shop.orders" in log.read_text(), explain=log.read_text)
            finish("shop", APPLY_SHOP)
            with holdfast.connect_sync(cluster.endpoints, **cluster.security.client_files("shop")) as bus:
                bus.publish("shop.orders", ORDER)
            eventually_sync(lambda: "billed 1 1250" in log.read_text(), explain=log.read_text)
        finally:
            worker.terminate()
    finish("billing", CHECK)
    finish("billing", CHECK_TYPE)
    finish("billing", "holdfast topic update shop.orders --idempotency-ttl none", status=1)
