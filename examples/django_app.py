"""Django with PostgreSQL: `python django_app.py migrate`, then `work`, and `order CUSTOMER CENTS`.

The database is named by PGDATABASE, PGHOST, PGPORT and PGUSER.
"""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import django
from django.conf import settings
from django.db import close_old_connections, connection, models, transaction

import holdfast

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": os.environ.get("PGDATABASE", "postgres"),
            "CONN_MAX_AGE": 600,
            "CONN_HEALTH_CHECKS": True,
        }
    }
)
django.setup()
bus = holdfast.connect_sync(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"), lazy=True)


class Order(models.Model):
    customer = models.TextField()
    cents = models.IntegerField()
    billed = models.BooleanField(default=False)

    class Meta:
        app_label = "shop"


def migrate() -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Order)
    bus.create_topic("shop-orders", if_not_exists=True)


@transaction.atomic
def place(customer: str, cents: int) -> None:
    """Store an order, as a view would. Its event is published only after the commit."""
    order = Order.objects.create(customer=customer, cents=cents)
    transaction.on_commit(lambda: bus.publish("shop-orders", order.pk, key=customer))
    if cents <= 0:
        raise ValueError("an order must cost something")  # Django rolls back, and nothing is published.


@contextmanager
def fresh_connections(context: holdfast.Context) -> Iterator[None]:
    """Replace broken and old database connections, as Django does around each web request."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


@bus.subscriber(
    "shop-orders",
    group="shop-billing",
    around=fresh_connections,
    retry=holdfast.Retry(attempts=10),
    dead_letter="shop-orders.dead",
)
def bill(order_id: int, context: holdfast.Context) -> None:
    Order.objects.filter(pk=order_id).update(billed=True)
    print(f"billed order {order_id} in attempt {context.attempt}", flush=True)


if __name__ == "__main__":
    logging.basicConfig()
    with bus:
        match sys.argv[1:]:
            case ["migrate"]:
                migrate()
            case ["order", customer, cents]:
                place(customer, int(cents))
            case ["work"]:
                bus.run()
            case _:
                sys.exit(__doc__)
