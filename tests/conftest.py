"""Settings for all tests."""

from __future__ import annotations

import gc
import os
import signal
from pathlib import Path

import pytest

from holdfast.chaos import released
from holdfast.contexts.file import ContextFile

# gRPC reports each connection that a stopping broker closes. It reads this variable when it is imported.
# The programs that tests start must not inherit the variable, because they show what a user sees.
with pytest.MonkeyPatch.context() as patch:
    patch.setenv("GRPC_VERBOSITY", "ERROR")
    from .support import cold_mode, secure_mode, stalls

pytest_plugins = [
    "tests.support.advice",
    "tests.support.commands",
    "tests.support.forked_starts",
    "tests.support.seeds",
    "tests.support.shell",
    "tests.support.skips",
    "tests.support.testbus",
    "tests.support.tiers",
    "tests.support.timeouts",
]
pytest.register_assert_rewrite("tests.support.live_model", "tests.support.upgrading")

# What a script runs in the background ignores Ctrl-C, and so would every program that tests start and stop.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart() -> None:
    """Keep commands that name no broker, as in the docs, away from a cluster that somebody works with."""
    if used := ContextFile.of(os.environ).read().current:
        pytest.exit(
            f"the context {used!r} is in use, and tests would go there: `holdfast context use --none`", 2
        )


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(stalls)
    secure_mode.add_option(parser)
    parser.addoption("--cold", action="store_true", help="let each call to a broker find all records cold")
    parser.addoption("--no-fast-path", action="store_true", help="let each delivery in this process search")


def pytest_configure(config: pytest.Config) -> None:
    secure_mode.begin(config)
    if config.getoption("--cold"):
        config.pluginmanager.register(cold_mode.Plugin())
    if config.getoption("--no-fast-path"):
        pytest.MonkeyPatch().setattr(
            "holdfast.cluster.delivery.group.send.sending.Sending.can_take_fast_path", False
        )


def pytest_unconfigure() -> None:
    """Keep the records that tests lose on purpose from failing the exit of pytest."""
    pytest.MonkeyPatch().setattr("holdfast.client.process.unsent_at_exit.fail_exit", lambda: None)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    secure_mode.skip(config, items)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Hide the modules and the tests from the garbage collector, or each full collection would walk them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    """Skip a test that needs a released commit which this checkout lacks. CI must have the history."""
    try:
        return (yield)
    except released.MissingReleaseError as error:
        if "CI" in os.environ:
            raise
        pytest.skip(f"no release to test against: {error}")


# Fixtures need released commits too.
pytest_runtest_setup = pytest_runtest_call


@pytest.fixture(scope="session")
def released_tree() -> Path:
    """The source tree of the last release; ``chaos.released.environment`` makes a process use it."""
    return released.source(released.LAST_RELEASE)


@pytest.fixture
def client_count(monkeypatch):
    """Set a meter provider up, and return a function that gives the total of a client's counter."""
    from opentelemetry import metrics
    from opentelemetry.sdk.metrics import MeterProvider, export

    reader = export.InMemoryMetricReader()
    provider = MeterProvider([reader])
    monkeypatch.setattr(metrics, "get_meter_provider", lambda: provider)

    def total(name):
        found = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        return sum(point.value for each in found if each.name == name for point in each.data.data_points)

    return total
