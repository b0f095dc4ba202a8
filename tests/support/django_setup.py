"""Configures Django for the tests that run it in their own process, which can do that only once."""


def set_up_django():
    """Configure a project with both apps and a database in memory, unless an earlier test has done so."""
    # The imports take longer than a test, so a run that only collects tests does without them.
    import django.conf

    if not django.conf.settings.configured:
        django.conf.settings.configure(
            INSTALLED_APPS=["holdfast.integrations.django", "holdfast.integrations.django.tables"],
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
            HOLDFAST={},
            LOGGING_CONFIG=None,
        )
        django.setup()
