"""Runs the main path of a Django project in this process. ``e2e/ledger/cases.py`` has the other cases."""

import pytest

from tests.support.django_setup import set_up_django


@pytest.fixture(autouse=True)
def tables():
    # The imports take longer than the tests, so a run that only collects them does without the imports.
    from django.core.management import call_command
    from django.db import connection

    from holdfast.integrations.django.project import project_client

    set_up_django()
    call_command("migrate", verbosity=0, skip_checks=False)
    handlers = project_client()._client._host.handlers
    before = list(handlers)
    yield
    handlers[:] = before  # The project's client outlives the test.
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


def test_a_renamed_group_keeps_its_inbox_and_repeats_nothing():
    import holdfast
    from holdfast.integrations.django import bus, publish, subscriber
    from holdfast.testing.django import project_test_bus

    def ship(order: str):
        publish("parcels", order)

    @subscriber("paid", group="shipping", once=True, ordering="none")
    def ship_most(order: str):
        if order == "parked":
            raise holdfast.ParkRecord("later")
        ship(order)

    with project_test_bus() as test:
        for topic in ("paid", "parcels"):
            test.create_topic(topic, 1, idempotency_ttl_ms=60_000)
        bus.publish_many("paid", ["parked", "done"])
        test.settle()
        position = bus.group_position("shipping")
        renamed = subscriber("paid", group="shop.shipping", once=True, inbox="shipping", start=position)
        test.include(renamed(ship))
        test.settle()
        assert test.attempts("shop.shipping") == [1, 1]
        assert [record.value for record in test.records("parcels")] == [b"done", b"parked"]


def test_handlers_of_one_factory_and_an_inbox_without_once_are_refused():
    from django.core.exceptions import ImproperlyConfigured

    from holdfast.errors import GroupConflictError
    from holdfast.integrations.django import subscriber

    def notify(channel, **options):
        @subscriber("signups", group="notify", **options)
        def send(user: str):
            return channel

    notify("mail")
    with pytest.raises(GroupConflictError, match="take each other's records"):
        notify("sms")
    with pytest.raises(ImproperlyConfigured, match="inbox= needs once=True"):
        notify("mail", inbox="former")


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


def test_a_reply_or_a_rejection_commits_with_its_mark():
    import holdfast
    from holdfast.integrations.django import bus, publish, subscriber
    from holdfast.testing.django import project_test_bus

    calls = []

    @subscriber("debits", group="wallets", once=True, reply=True)
    def debit(name: str) -> str:
        calls.append(name)
        publish("receipts", name)
        if name == "poor":
            raise holdfast.RejectRecord("no money")
        return name.upper()

    with project_test_bus() as test:
        test.create_topic("receipts", 1)
        assert bus.request("debits", "ada", reply=str) == "ADA"
        with pytest.raises(holdfast.errors.RequestRejectedError, match="no money"):
            bus.request("debits", "poor")
        bus.seek_group("wallets", None, "earliest")
        test.settle()
        assert (calls, len(test.records("replies:debits"))) == (["ada", "poor"], 2)
        assert [record.value for record in test.records("receipts")] == [b"ada"]
