"""Configures a Django project with events and handlers. It uses PostgreSQL if PGHOST is set."""

import os
from pathlib import Path

INSTALLED_APPS = ["ledger", "holdfast.integrations.django", "holdfast.integrations.django.tables"]
SECRET_KEY = "only for tests"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ.get("SQLITE_FILE", ":memory:")},
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
if "PGHOST" in os.environ:
    DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
DATABASES["default"] |= {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}
HOLDFAST = {"SETUP": Path(__file__).with_name("bus.toml")}
TASKS = {
    "default": {"BACKEND": "holdfast.integrations.django.Backend"},
    "direct": {
        "BACKEND": "holdfast.integrations.django.Backend",
        "OPTIONS": {"prefix": "direct.", "outbox": False},
    },
}
