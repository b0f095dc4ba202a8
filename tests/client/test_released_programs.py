"""Programs that were written for release 1.3 keep working, although calls and results have grown."""

import json
from dataclasses import asdict

import holdfast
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
