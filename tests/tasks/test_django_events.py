"""Runs the main path of a Django project in this process. ``e2e/ledger/cases.py`` has the other cases."""

import pytest

from tests.support.django_setup import set_up_django


@pytest.mark.quick
def test_a_committed_event_takes_effect_once():
    # The imports take longer than the test, so a run that only collects it does without them.
    from django.core.management import call_command
    from django.db import connection, transaction

    set_up_django()
    call_command("migrate", verbosity=0, skip_checks=False)

    from holdfast.integrations.django import bus, publish, subscriber
    from holdfast.testing.django import project_test_bus

    @subscriber("orders", group="billing", once=True)
    def bill(order: str):
        publish("invoices", order)

    with project_test_bus() as test:
        for topic in ("orders", "invoices"):
            test.create_topic(topic, 1, idempotency_ttl_ms=60_000)
        for order in ("committed", "rolled back"):
            with transaction.atomic():
                publish("orders", order)
                transaction.set_rollback(order == "rolled back")
        test.settle()
        bus.seek_group("billing", None, "earliest")
        test.settle()
        assert test.attempts("billing") == [1, 1]
        assert [record.value for record in test.records("invoices")] == [b"committed"]
    connection.connection.close()
