"""The recipe for Sentry and structlog runs with the real packages, in a process that they may patch."""

import json
import os
import subprocess
import sys

import pytest

from tests.docs.guide import blocks

TRANSPORT = """
import asyncio, functools, json, threading
import holdfast, sentry_sdk
from holdfast.testing import TestBus

class Printing(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps(event, default=str))

# The automatic integrations would import every framework that is installed.
sentry_sdk.init = functools.partial(sentry_sdk.init, transport=Printing(), auto_enabling_integrations=False)
"""
WORKER = """
tasks, threads = asyncio.Barrier(4), threading.Barrier(4)
options = dict(ordering="none", concurrency=4, retry=holdfast.Retry(attempts=1), dead_letter="dead")

def begin(user):
    sentry_sdk.set_user({"id": user})
    structlog.contextvars.bind_contextvars(user=user)
    structlog.get_logger().info("begins")

@bus.subscriber("jobs", group="tasks", **options)
async def in_task(user: str):
    begin(user)
    await tasks.wait()
    raise ValueError(user)

@bus.subscriber("jobs", group="threads", **options)
def in_thread(user: str):
    begin(user)
    threads.wait(30)
    raise ValueError(user)

async def main():
    sentry_sdk.add_breadcrumb(message="of the worker")
    async with TestBus(bus, patience=30) as test:
        for user in "abcd":
            await test.publish("jobs", user, headers={"request-id": user.upper()})
        await test.settle()

asyncio.run(main())
"""


@pytest.mark.slow  # `make test` does not install Sentry's SDK.
def test_each_event_and_each_line_names_the_user_and_the_request_of_its_own_job():
    program = "\n".join([TRANSPORT, *blocks("build/tracing.md", "Sentry and structlog"), WORKER])
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SENTRY_")}
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    events, lines = ([*map(json.loads, text.splitlines())] for text in (done.stdout, done.stderr))
    jobs = [(group, user, user.upper()) for group in ("tasks", "threads") for user in "abcd"]

    assert sorted((it["extra"]["group"], it["user"]["id"], it["tags"]["request_id"]) for it in events) == jobs
    for event in events:
        assert event["exception"]["values"][-1]["value"] == event["user"]["id"]
        assert len(event["breadcrumbs"]["values"]) == 1

    failures = [line for line in lines if line["level"] == "error"]
    assert sorted((it["group"], it["user"], it["request_id"]) for it in failures) == jobs
    assert all(it["exception"].endswith(f"ValueError: {it['user']}") for it in failures)
    assert sorted(it["request_id"] for it in lines if it["event"] == "begins") == list("AABBCCDD")
