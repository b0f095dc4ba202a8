"""Declares the tables, so that Django migrates them and empties them between tests."""

from datetime import UTC, datetime
from typing import Any

from django.db import models


class MarkTime(models.Field):
    """Stores the time of a mark as the inbox's statements do: in SQLite, as seconds with a fraction."""

    def db_type(self, connection: Any) -> str:
        return "integer" if connection.vendor == "sqlite" else "timestamptz"

    def get_db_prep_value(self, value: Any, connection: Any, prepared: bool = False) -> Any:
        """Convert a time that ``dumpdata`` has taken from the other kind of database."""
        if value is None:
            return None
        is_sqlite = connection.vendor == "sqlite"
        if str(value).replace(".", "", 1).isdecimal():
            return float(value) if is_sqlite else datetime.fromtimestamp(float(value), UTC)
        return datetime.fromisoformat(str(value)).timestamp() if is_sqlite else value


class _Meta:
    default_permissions = ()
    # Django migrates every database of a project. Requiring this feature skips MySQL and Oracle, which would
    # refuse the tables.
    required_db_features = ["supports_partial_indexes"]


class Outbox(models.Model):
    id = models.BigAutoField(primary_key=True)
    token = models.BinaryField()
    topic = models.TextField()
    rkey = models.BinaryField(null=True)
    body = models.BinaryField()
    headers = models.BinaryField()
    created_us = models.BigIntegerField()
    failed = models.TextField(null=True)

    class Meta(_Meta):
        indexes = [
            models.Index(fields=["id"], condition=models.Q(failed=None), name="holdfast_outbox_id_idx")
        ]


class Inbox(models.Model):
    pk = models.CompositePrimaryKey("consumer", "topic", "part", "off", "append_us")
    consumer = models.TextField()
    topic = models.TextField()
    part = models.IntegerField()
    off = models.BigIntegerField()
    append_us = models.BigIntegerField()
    at = MarkTime()

    class Meta(_Meta):
        pass
