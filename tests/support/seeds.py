"""Decides what tests draw by chance: the same for everybody, unless ``HOLDFAST_SIM_SEED`` names a seed."""

import os
import traceback

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

VARIABLE = "HOLDFAST_SIM_SEED"
IS_GIVEN = bool(os.environ.get(VARIABLE))
#: Tests that draw their own inputs begin with this seed.
SEED = int(os.environ[VARIABLE]) if IS_GIVEN else 1

# Two busy cores may be slow at any moment, so time says nothing about an example. Without a database, an
# earlier run adds no examples.
settings.register_profile(
    "holdfast",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
    derandomize=not IS_GIVEN,
    database=None,
)
settings.load_profile("holdfast")
# Hypothesis also draws the constants of all imported modules, so a test's examples would depend on the tests
# before it. No setting turns that off.
assert hasattr(providers, "_get_local_constants")
providers._get_local_constants = lambda: providers._local_constants


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    if IS_GIVEN and config.getoption("hypothesis_seed") is None:
        config.option.hypothesis_seed = str(SEED)


def pytest_report_header():
    return f"random inputs: {VARIABLE}={SEED}" if IS_GIVEN else "random inputs: fixed"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call):
    """Name the seed of the run, and the seed that a test had reached, in each failure and time-out."""
    report = yield
    if report.failed and call.excinfo:
        frames = traceback.walk_tb(call.excinfo.tb)
        reached = [
            f"{frame.f_code.co_name}: seed {seed}"
            for frame, _ in frames
            if isinstance(seed := frame.f_locals.get("seed"), int)
        ]
        report.sections.append(("seeds", "\n".join([pytest_report_header(), *reached])))
    return report
