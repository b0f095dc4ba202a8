"""Moves the queues of an application that is never edited from a real Redis to Holdfast, and back."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from tests.docs.guide import blocks
from tests.support.waiting import eventually_sync

PAGE = "build/adopting.md"

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not on the PATH"),
]

SETTINGS = """
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "{redis}"
CELERY_BROKER_TRANSPORT_OPTIONS = {{"global_keyprefix": "shop:", "prefix": "shop."}}
CELERY_ACCEPT_CONTENT = ["json", "pickle"]
CELERY_TASK_ACKS_LATE = True
"""
APP = """
import celery

app = celery.Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")

@app.task(name="note", bind=True)
def note(self, name, *_):
    with open("done", "a") as file:
        print(name, self.request.retries, file=file)
    return name
"""
SCHEDULE = """
for number in range(3):
    note.apply_async(["later"], countdown=3600, task_id=f"{name}-{number}", retries=number, queue="mail")
"""
QUEUE = """
note.delay(name + "-plain")
note.apply_async([name + "-packed", b"\\xff"], serializer="pickle", compression="zlib", priority=6, retries=2)
celery.chord([note.si(name + "-part").set(queue="mail")] * 2, note.si(name + "-chord"))()
"""


class Shop:
    """Runs the application with its own settings, or with the guide's module around them."""

    def __init__(self, folder, redis_url, address):
        self.folder, self.urls = folder, (redis_url, f"holdfast://{address}")
        (folder / "shop").mkdir()
        (folder / "shop/settings.py").write_text(SETTINGS.format(redis=redis_url))
        (folder / "shop/celery.py").write_text(APP)
        (wrapper,) = blocks(PAGE, "Software that you cannot edit")
        (folder / "our_settings.py").write_text(wrapper.replace("n1:7450", address))
        (folder / "move_tasks.py").write_text(*blocks(PAGE, "The script that moves tasks"))
        (folder / "done").touch()

    def start(self, settings, *arguments, **options):
        variables = os.environ | {"DJANGO_SETTINGS_MODULE": settings, "C_FORCE_ROOT": "1"}
        return subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=variables, **options)

    def run(self, settings, *arguments):
        with self.start(settings, *arguments, stdout=subprocess.PIPE, text=True) as process:
            printed = process.communicate()[0]
        assert process.returncode == 0
        return printed

    def send(self, settings, name, code):
        self.run(settings, "-c", f"import celery; from shop.celery import note; name = {name!r}\n{code}")

    @contextmanager
    def worker(self, settings):
        command = (
            "-m",
            "celery",
            "-A",
            "shop.celery",
            "worker",
            "-Psolo",
            "-Qcelery,mail",
            "--without-mingle",
        )
        with self.start(settings, *command) as process:
            try:
                yield process
            finally:
                process.kill()

    def move(self, heading):
        """Run the command below a heading, and return the number of tasks that it has moved."""
        (line,) = blocks(PAGE, heading, "sh")
        line = line.replace("redis://redis:6379/0", self.urls[0]).replace("holdfast://n1:7450", self.urls[1])
        return sum(int(it.split()[1]) for it in self.run("our_settings", *line.split()[1:]).splitlines())

    def done(self):
        return sorted((self.folder / "done").read_text().splitlines())


def runs_of(*names):
    runs = ("plain 0", "packed 2", "part 0", "part 0", "chord 0")
    return sorted(f"{name}-{run}" for name in names for run in runs)


@pytest.fixture
def redis_url(tmp_path):
    import redis

    def answers():
        with suppress(redis.ConnectionError), redis.Redis.from_url(url) as client:
            return client.ping()

    (port,) = free_ports(1)
    url = f"redis://127.0.0.1:{port}/0"
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as server:
        try:
            eventually_sync(answers)
            yield url
        finally:
            server.kill()


def test_queued_and_scheduled_tasks_move_to_holdfast_and_back(endpoint, redis_url, tmp_path):
    import redis
    from kombu.utils import json

    def scheduled(values):
        found = (each["headers"] for each in values)
        return sorted((each["id"], each["eta"], each["retries"]) for each in found)

    def held():
        return scheduled(json.loads(each)[0] for each in store.hvals("shop:unacked"))

    shop = Shop(tmp_path, redis_url, endpoint)
    with redis.Redis.from_url(redis_url) as store, holdfast.connect_sync(endpoint) as bus:
        # One old worker is killed with its scheduled tasks, and another gives its own back.
        for number, end in enumerate((signal.SIGKILL, signal.SIGTERM), 1):
            with shop.worker("shop.settings") as worker:
                shop.send("shop.settings", end.name, SCHEDULE)
                eventually_sync(lambda count=3 * number: len(held()) == count)
                later = held()
                worker.send_signal(end)
                worker.wait()
        assert len(held()) == 3
        shop.send("shop.settings", "old", QUEUE)

        with shop.worker("our_settings") as worker:
            assert [shop.move("Migrate a Celery queue from Redis") for _ in range(2)] == [10, 0]
            eventually_sync(lambda: shop.done() == runs_of("old"))
            worker.terminate()
            worker.wait()
        assert scheduled(json.loads(each.value) for each in bus.delayed("shop.mail")) == later
        assert held() == []

        shop.send("our_settings", "new", QUEUE)
        with shop.worker("shop.settings"):
            assert [shop.move("Go back to Redis") for _ in range(2)] == [10, 0]
            eventually_sync(lambda: shop.done() == runs_of("old", "new") and held() == later)
        assert bus.delayed("shop.mail") == []
