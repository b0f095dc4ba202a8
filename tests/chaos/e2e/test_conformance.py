"""The conformance drill passes a correct client, and names the mistakes of typical wrong ones."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(400),
    pytest.mark.not_with_secure("the drill has its own option for that"),
]

CLIENT = [sys.executable, str(Path(__file__).parents[2] / "support" / "stub_client.py")]


def drill(command, *options):
    """Run the drill, and return the lines that report a failure and all that it wrote to stderr."""
    arguments = ["-m", "holdfast.chaos.drills", "clients", "--command", shlex.join(command), *options]
    ran = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    print(ran.stdout, ran.stderr)
    failed = [line.removeprefix("FAILED  ") for line in ran.stdout.splitlines() if line.startswith("FAILED")]
    assert ran.returncode == (1 if failed else 0)
    assert "Traceback" not in ran.stderr
    return failed, ran.stderr


def test_a_correct_client_passes_with_tls_behind_a_balancer():
    assert drill(CLIENT, "--secure", "--balancer", "--replays")[0] == []


@pytest.mark.parametrize(
    ("mistake", "lines"),
    [
        ("no-idempotency-key", ["nothing stored twice: .* no idempotency key"]),
        ("no-deadline", ["longest pause: .* Give each attempt a deadline"]),
        ("no-request-id", ["longest pause: .* no request_id"]),
        ("no-extension", ["attempts: .* does not extend its leases"]),
        ("no-last-settle", ["clean stop: .* sent their outcomes with Settle"]),
        (
            "early-ack",
            ["nothing lost: .* acks a record before", "order: .* acks a record before", "attempts: "],
        ),
        ("no-retry", ["While the drill froze a follower, .* ended with status 1. It must retry"]),
    ],
    ids=lambda value: value if isinstance(value, str) else "caught",
)
def test_the_drill_names_the_mistake_of_a_wrong_client(mistake, lines):
    failed, _ = drill([*CLIENT, mistake])
    assert len(failed) == len(lines)
    for line, pattern in zip(failed, lines, strict=True):
        assert re.match(pattern, line)


def test_each_connection_of_a_client_meets_a_frozen_broker():
    # The balancer gives the client's publisher and its consumer different brokers.
    [line], _ = drill([*CLIENT, "no-publish-deadline"], "--balancer")
    assert re.match("longest pause: .* in publishing, .* Give each attempt a deadline", line)


def test_a_program_that_never_begins_is_reported_with_its_stderr():
    [line], said = drill(["sh", "-c", "echo no such host >&2; cat >/dev/null"], "--patience", "2")
    assert "made no progress for 2 s: it did not print 'published 1:0:0'" in line
    assert "the program's stderr: no such host" in said
