"""Runs the main path of a Django project in this process. ``e2e/ledger/cases.py`` has the other cases."""

import pytest

from tests.support.django_setup import set_up_django


@pytest.fixture(autouse=True)
def tables():
    # The imports take longer than the tests, so a run that only collects them does without the imports.
    from django.core.management import call_command
    from django.db import connection

    set_up_django()
    call_command("migrate", verbosity=0, skip_checks=False)
    yield
    connection.connection.close()
    connection.connection = None


@pytest.mark.quick
def test_a_committed_event_takes_effect_once():
    from django.db import transaction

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


def test_querysets_are_many_values_and_keys():
    from django.db import transaction

    from holdfast.integrations.django import bus, publish_many
    from holdfast.integrations.django.tables.models import Outbox
    from holdfast.testing.django import project_test_bus

    with project_test_bus() as test:
        for topic in ("seeds", "outbox", "direct"):
            test.create_topic(topic, 1, idempotency_ttl_ms=60_000)
        with transaction.atomic():
            publish_many("seeds", ["a", "b"])
            rows = Outbox.objects.filter(topic="seeds").order_by("pk")
            publish_many("outbox", rows.values("topic"), rows.values_list("topic", flat=True))
            bus.publish_many("direct", rows.values("topic"), rows.values_list("topic", flat=True))
        test.settle()
        for topic in ("outbox", "direct"):
            found = [(record.key, record.value) for record in test.records(topic)]
            assert found == [(b"seeds", b'{"topic":"seeds"}')] * 2
