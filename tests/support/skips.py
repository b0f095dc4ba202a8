"""Adds the option ``--strict-skips``, with which `make release-check` fails if a test did not run."""

import pytest

#: Maps the beginning of a skip's message to the reason why a release can accept that skip.
ACCEPTED = {
    "no Docker engine is reachable": "an engine cannot be fetched, so repeat these tests where one runs",
    "network namespaces need": "the check installs no firewall, and the test covers only a drill's clean-up",
    "could not import 'rstream'": "the file has no release test, and tests only a benchmark's client",
}


def pytest_addoption(parser):
    parser.addoption("--strict-skips", action="store_true", help="fail on a skip that is not accepted")


def pytest_configure(config):
    if config.getoption("--strict-skips") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(StrictSkips())


class StrictSkips:
    """Judges all skips at the end, so that a skipped file stops no other test."""

    def __init__(self):
        self._accepted = {}
        self._refused = {}

    def pytest_runtest_logreport(self, report):
        # pytest reports an expected failure as a skip, although the test has run.
        if not report.skipped or hasattr(report, "wasxfail"):
            return
        message = report.longrepr[2].removeprefix("Skipped: ")
        if reason := next((why for start, why in ACCEPTED.items() if message.startswith(start)), None):
            self._accepted[report.nodeid] = reason
        else:
            self._refused[report.nodeid] = message

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session, exitstatus):
        if self._refused and exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_unconfigure(self, config):
        """Print the verdict below pytest's last line, which counts no skip as a failure."""
        write = config.get_terminal_writer().line
        for test, reason in self._accepted.items():
            write(f"ACCEPTED SKIP {test}: {reason}", yellow=True)
        for test, message in self._refused.items():
            write(f"REFUSED SKIP {test}: {message}", red=True)
        if self._refused:
            write("The run has failed. Give these tests what they lack, and run them again.", red=True)
