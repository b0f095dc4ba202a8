"""Programs that were written for release 1.3 keep working, although calls and results have grown."""

import json
import pickle
import subprocess
import sys
from dataclasses import asdict, replace

import holdfast
from holdfast.chaos import released
from holdfast.testing import TestBus


def test_the_results_of_a_redrive_and_a_discard_can_be_logged_as_json():
    bus = holdfast.connect_sync(lazy=True)

    @bus.subscriber("orders", group="billing", dead_letter="dead", fatal=(ValueError,))
    def bill(order: int) -> None:
        raise ValueError(order)

    with TestBus(bus) as test:
        bus.publish("orders", 1)
        test.settle()
        for result in bus.redrive_dead_letters("dead"), bus.discard_dead_letters("dead"):
            assert result.until is not None
            assert json.loads(json.dumps(asdict(result)))["done"]


def test_results_that_were_pickled_by_release_1_3_get_the_defaults_of_new_fields():
    results = (
        "[holdfast.RedriveResult(2, 2, 0, None, True), holdfast.DiscardResult(3, 3, True),"
        "from_diagnosis('billing', Diagnosis(lag=4))]"
    )
    program = (
        "import pickle, sys, holdfast;"
        "from holdfast.client.model.group_diagnosis import from_diagnosis;"
        "from holdfast.v1.groups_pb2 import Diagnosis;"
        f"sys.stdout.buffer.write(pickle.dumps({results}))"
    )
    environment = released.environment(released.source(released.RELEASE_1_3))
    written = subprocess.check_output([sys.executable, "-P", "-c", program], env=environment)
    redriven, discarded, diagnosis = pickle.loads(written)
    assert (redriven.redriven, redriven.until, redriven.unexamined) == (2, None, None)
    assert (discarded.discarded, discarded.until, discarded.unexamined) == (3, None, None)
    assert (diagnosis.lag, diagnosis.stops) == (4, ())
    assert pickle.loads(pickle.dumps(replace(discarded, unexamined=5))).unexamined == 5


def test_a_wrapper_with_the_released_parameters_serves_the_blocking_client(monkeypatch):
    async def restore_parked(self, group, places=None, *, discard=False, replay=None, timeout=None):
        return 7

    async def resolve_records(self, group, records, action, *, replay=None, timeout=None):
        return []

    bus, progress = holdfast.connect_sync(lazy=True), []
    with TestBus(bus):
        bus.resolve_records("billing", [], "retry", on_progress=lambda *now: progress.append(now))
        assert progress == [(0, 0)]
        monkeypatch.setattr(holdfast.Client, "restore_parked", restore_parked)
        monkeypatch.setattr(holdfast.Client, "resolve_records", resolve_records)
        assert bus.restore_parked("billing") == 7
        assert bus.resolve_records("billing", [], "retry") == []
