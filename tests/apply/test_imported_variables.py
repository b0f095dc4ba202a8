"""A module that loads a `.env` cannot send `apply` to another cluster than the chosen one."""

import os
import sys

import pytest

from holdfast.cli.framework import session
from holdfast.cli.framework.options import find_target

MODULE = """
import os, holdfast
os.environ.update({variables})
bus = holdfast.connect("worker.invalid:1", context="")
@bus.subscriber("orders", group="billing")
async def bill(order: str): ...
"""
STAGING, OTHER = "staging.invalid:1", "other.invalid:1"


@pytest.fixture
def apply(commands, tmp_path, monkeypatch):
    """Return a function that runs `apply`, and returns the target of all its calls and what it printed."""
    targets, in_memory = set(), session.with_client

    def with_client(endpoints, work):
        targets.add(find_target(endpoints)[1])
        return in_memory(endpoints, work)

    def named(variables):
        return {f"HOLDFAST_{name}": value for name, value in variables.items()}

    def run(own, imported, options=""):
        os.environ.update(named(own))
        (tmp_path / "dotenv_worker.py").write_text(MODULE.format(variables=named(imported)))
        printed = commands(f"apply bus.toml {options}", answer=True)
        (target,) = targets
        return target, printed

    monkeypatch.setattr(os, "environ", {"XDG_CONFIG_HOME": str(tmp_path)})
    monkeypatch.setattr(session, "with_client", with_client)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bus.toml").write_text('handlers = ["dotenv_worker:bus"]\n[topics.orders]')
    (tmp_path / "token").write_text("secret")
    commands(f"context add staging --endpoint {STAGING}")
    commands(f"context add other --endpoint {OTHER} --token-file token")
    yield run
    del sys.modules["dotenv_worker"]


@pytest.mark.parametrize("imported", [{"ENDPOINTS": OTHER}, {"CONTEXT": "other"}, {"CONTEXT": "unknown"}])
@pytest.mark.parametrize("way", ["use", "CONTEXT", "ENDPOINTS", "--context", "--endpoint"])
def test_the_chosen_cluster_stays_with_a_warning(apply, commands, way, imported):
    value = STAGING if "endpoint" in way.lower() else "staging"
    if way == "use":
        commands("context use staging")
    target, printed = apply({way: value} if way.isupper() else {}, imported, f"{way} {value}" * ("-" in way))
    assert target.endpoints == STAGING
    assert value == STAGING or target.token_file is None
    assert f"warning: the imported code sets HOLDFAST_{min(imported)}" in printed.err
    assert STAGING in printed.questions[0]
    assert "other" not in printed.questions[0]


@pytest.mark.parametrize(
    ("own", "imported", "endpoints", "token"),
    [
        ({}, {"ENDPOINTS": OTHER, "TOKEN": "imported"}, OTHER, "imported"),
        ({}, {"CONTEXT": "staging"}, STAGING, None),
        ({"CONTEXT": "staging"}, {"ENDPOINTS": STAGING, "TOKEN": "imported"}, STAGING, "imported"),
        ({"CONTEXT": "other"}, {"TOKEN": "imported"}, OTHER, "file"),
        ({"ENDPOINTS": OTHER}, {"CONTEXT": "other"}, OTHER, "file"),
    ],
)
def test_imported_variables_supply_only_what_is_missing(apply, own, imported, endpoints, token):
    target, printed = apply(own, imported)
    assert (target.endpoints, target.token or (target.token_file and "file")) == (endpoints, token)
    assert "warning" not in printed.err
