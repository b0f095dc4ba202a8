"""Runs real Celery workers with the prefork pool."""

import time

import pytest
from celery import chord

import holdfast
from holdfast.chaos.processes import LocalCluster
from tests.support.waiting import eventually_sync
from tests.tasks.e2e.celery_app import make_app
from tests.tasks.e2e.conftest import running, waiting

pytestmark = pytest.mark.usefixtures("bus")

LEASE = 5


def worker(address, folder, *options):
    return running(address, "celery", "-A", "celery_app", "worker", "-c2", *options, TASK_FOLDER=str(folder))


def create_queue_with_short_lease(bus):
    for topic in ("celery.celery", "celery.dead"):
        bus.create_topic(topic, partitions=1)
    definition = holdfast.GroupDefinition(
        topics="celery.celery", ordering="none", ack_timeout=LEASE, dead_letter="celery.dead"
    )
    bus.create_group("celery.celery", definition)


@pytest.mark.release
def test_a_long_task_runs_once_beside_chords_commands_crashes_and_a_shutdown(bus, endpoint, tmp_path):
    create_queue_with_short_lease(bus)
    with make_app(endpoint, tmp_path) as app, worker(endpoint, tmp_path) as process:
        total, long = app.tasks["total"], app.tasks["note"].delay("long", "gate")
        eventually_sync((tmp_path / "started-long").exists)
        lease_over = time.monotonic() + LEASE + 1

        header = [total.s([1, 2]), total.s([3]).set(countdown=0.3)]
        assert chord(header, total.s(10), app=app)().get(timeout=60, interval=0.1) == 16
        (active,) = app.control.inspect(timeout=60, limit=1).active().values()
        assert long.id in [task["id"] for task in active]

        app.send_task("missing")
        crash = app.tasks["crash"].apply_async(link_error=app.tasks["note"].si("errback"))
        eventually_sync(lambda: len(list(bus.dead_letters("celery.dead"))) == 2)
        attempts = {b'"crash"' in dead.value: dead.attempts for dead in bus.dead_letters("celery.dead")}
        assert attempts == {False: 1, True: 3}
        eventually_sync((tmp_path / "done-errback").exists)
        assert crash.failed()
        assert "dead letter in celery.dead at attempt 3" in str(crash.result)

        eventually_sync(lambda: time.monotonic() > lease_over)
        process.terminate()
        eventually_sync(lambda: not app.control.ping(timeout=0.3, limit=1))
        (tmp_path / "gate").touch()
        assert process.wait(60) == 0
    assert (tmp_path / "started-long").read_text() == "x"
    assert waiting(bus, "celery.celery") == 0


@pytest.mark.release
def test_a_killed_worker_fails_no_task_and_a_worker_stops_in_an_outage(tmp_path):
    with LocalCluster(tmp_path / "brokers", size=1) as cluster:
        (address,) = cluster.endpoints
        options = {"TASK_FOLDER": str(tmp_path), "TASK_ATTEMPTS": "1"}
        command = address, "celery", "-A", "celery_app", "worker", "-c2", "--without-mingle"
        with make_app(address, tmp_path) as app:
            note = app.tasks["note"]
            results = [note.apply_async([number, "gate"], ignore_result=False) for number in range(6)]
            with running(*command, **options):
                eventually_sync(lambda: len(list(tmp_path.glob("started-*"))) == 2)
            (tmp_path / "gate").touch()
            with running(*command, "--pool=gevent", **options) as process:
                eventually_sync(lambda: all(result.ready() for result in results))
                assert [result.state for result in results] == ["SUCCESS"] * 6
                cluster.kill_all()
                process.terminate()
                assert process.wait(60) == 0


@pytest.mark.release
def test_after_two_kills_a_worker_runs_a_quarter_of_the_lost_tasks_at_once(tmp_path):
    def starts():
        return sum(len(path.read_text()) for path in tmp_path.glob("started-*"))

    with LocalCluster(tmp_path / "brokers", size=1) as cluster:
        (address,) = cluster.endpoints
        options = {"TASK_FOLDER": str(tmp_path), "TASK_ATTEMPTS": "1"}
        command = address, "celery", "-A", "celery_app", "worker", "-c8", "--prefetch-multiplier=1"
        with make_app(address, tmp_path, attempts=1) as app, holdfast.connect_sync(address) as bus:
            for number in range(8):
                app.tasks["note"].delay(number, "gate")
            for expected in (8, 16):
                with running(*command, "--without-mingle", **options):
                    eventually_sync(lambda expected=expected: starts() == expected)
            with running(*command, "--without-mingle", **options):
                eventually_sync(lambda: starts() >= 18)
                found = bus.diagnose_group("celery.celery")
                assert (found.suspects, found.waiting) == (8, 6)
                (tmp_path / "gate").touch()
                eventually_sync(lambda: not waiting(bus, "celery.celery"))
            assert starts() == 24
            assert not list(bus.dead_letters("celery.dead"))


def test_no_task_is_lost_when_a_worker_and_the_leader_are_killed(tmp_path):
    def count(kind):
        return len(list(tmp_path.glob(f"{kind}-*")))

    with LocalCluster(tmp_path / "brokers") as cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        address = ",".join(cluster.endpoints)
        create_queue_with_short_lease(bus)
        with make_app(address, tmp_path) as app, worker(address, tmp_path, "-na", "--without-mingle"):
            note = app.tasks["note"]
            with worker(address, tmp_path, "-nb", "--without-mingle"):
                for number in range(50):
                    note.delay(number, "gate")
                eventually_sync(lambda: count("started") == 4)
                note.apply_async(["later"], countdown=1)
            cluster.brokers[cluster.wait_leader()].kill()
            for number in range(50, 99):
                note.delay(number)
            (tmp_path / "gate").touch()
            eventually_sync(lambda: count("done") == 100 and not waiting(bus, "celery.celery"))
        assert not list(bus.dead_letters("celery.dead"))


@pytest.mark.release
@pytest.mark.not_with_secure("has certificates of its own")
def test_a_worker_runs_with_the_grants_of_release_0_5_and_with_none_for_dead_letters(tmp_path, capfd):
    def run_a_task(identity):
        files = {f"HOLDFAST_{name.upper()}": path for name, path in client_files(identity).items()}
        command = "celery", "-A", "celery_app", "worker", "--pool=solo", "--without-mingle"
        with running(address, *command, TASK_FOLDER=str(tmp_path), **files):
            if identity == "narrow":
                eventually_sync(lambda: "no longer stores failures" in capfd.readouterr().err)
            else:
                eventually_sync(lambda: "celery.dead" in [group.name for group in admin.groups()])
            assert app.tasks["total"].delay([1, 2]).get(timeout=60, interval=0.1) == 3

    with LocalCluster(tmp_path / "broker", size=1, secure=True) as cluster:
        (address,), client_files = cluster.endpoints, cluster.security.client_files
        app = make_app(address, tmp_path, client=client_files())
        with app, holdfast.connect_sync(address, **client_files()) as admin:
            for topic in ("bindings", "exchange.celeryev", "exchange.celery.pidbox"):
                admin.create_topic(f"celery.{topic}", partitions=1)
            create_queue_with_short_lease(admin)
            for action in ("publish", "consume"):
                admin.allow("documented", action, "celery.*")
                for name in ("celery", "bindings", "exchange.*"):
                    admin.allow("narrow", action, f"celery.{name}")
            run_a_task("narrow")
            run_a_task("documented")


@pytest.mark.release
@pytest.mark.parametrize("multiplier", [1, 4])
def test_a_worker_of_a_paused_queue_runs_only_the_tasks_that_it_has_reserved(tmp_path, multiplier):
    def count(kind):
        return len(list(tmp_path.glob(f"{kind}-*")))

    with LocalCluster(tmp_path / "brokers", size=1) as cluster:
        (address,) = cluster.endpoints
        with make_app(address, tmp_path) as app, holdfast.connect_sync(address) as bus:
            for number in range(20):
                app.tasks["note"].delay(number, "gate")
            with worker(address, tmp_path, "--without-mingle", f"--prefetch-multiplier={multiplier}"):
                eventually_sync(lambda: count("started") == 2)
                reserved = app.control.inspect(timeout=60, limit=1).reserved
                eventually_sync(lambda: sum(map(len, reserved().values())) == 2 * multiplier - 2)
                bus.pause_group("celery.celery")
                assert app.control.ping(timeout=60, limit=1)
                (tmp_path / "gate").touch()
                bus.pause_group("celery.celery", wait=True)
                assert count("started") == count("done") == 2 * multiplier
                assert waiting(bus, "celery.celery") == 20 - 2 * multiplier
                bus.resume_group("celery.celery")
                eventually_sync(lambda: count("done") == 20)
