"""Configures the Django project of the tests."""

INSTALLED_APPS = ["shop", "holdfast.integrations.django"]
DATABASES = {
    name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "other")
}
TASKS = {
    "default": {
        "BACKEND": "holdfast.integrations.django.Backend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"attempts": 2},
    }
}
