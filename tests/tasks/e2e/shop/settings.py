"""Configures the Django project of the tests."""

INSTALLED_APPS = ["shop", "holdfast.integrations.django"]
DATABASES = {
    name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "other")
}
# A project with only tasks may have a setting of its own with this name, which must have no effect.
HOLDFAST = {"ADDRESS": "not an address"}
TASKS = {
    "default": {
        "BACKEND": "holdfast.integrations.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"attempts": 2},
    }
}
