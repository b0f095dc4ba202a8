"""Runs the guide's recipe for django-tenants, which only the environment with Django 5 has."""

from django.core import checks
from django.db import connection
from django_tenants.utils import schema_context
from ledger.models import Invoice
from recipes import recipe

from holdfast.integrations.django import publish, subscriber

names = {"publish": publish, "subscriber": subscriber, "schema_context": schema_context}
shop = recipe("tenants", connection=connection, Invoice=Invoice, **names)


def test_each_event_is_handled_in_the_schema_of_its_tenant(django_bus):
    assert not checks.run_checks()
    django_bus.create_topic("invoices", idempotency_ttl_ms=60_000)
    for schema, announced in (("one", 0), ("two", 1)):
        connection.cursor().execute(f"CREATE SCHEMA {schema}")
        with schema_context(schema):
            with connection.schema_editor() as editor:
                editor.create_model(Invoice)
            invoices = [Invoice.objects.create(), Invoice.objects.create()]
            shop.announce(invoices[announced])
    django_bus.settle()
    assert connection.schema_name == "public"
    for schema, paid in (("one", [1]), ("two", [2])):
        with schema_context(schema):
            assert [each.pk for each in Invoice.objects.filter(paid=True)] == paid
