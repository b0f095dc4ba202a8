"""Registers the system checks, which name a wrong setting before a worker or a view meets it."""

from __future__ import annotations

from pathlib import Path

from django.apps import AppConfig, apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from holdfast.errors import ConfigurationError
from holdfast.integrations.django import project
from holdfast.integrations.django.backend import Backend
from holdfast.integrations.django.framework import task_backends


class HoldfastConfig(AppConfig):
    name = "holdfast.integrations.django"

    def ready(self) -> None:
        checks.register(check_settings)


def check_settings(**_: object) -> list[checks.Error]:
    """Report the first mistake in ``HOLDFAST``, or in the ``TASKS`` of a project that has that setting."""
    has_tables = apps.is_installed(project.TABLES_APP)
    if not has_tables and not project.is_configured():
        return []
    try:
        project.project_client()
        if (path := project.setting("SETUP")) is not None and not Path(str(path)).is_file():
            raise ImproperlyConfigured(f"HOLDFAST['SETUP'] is {str(path)!r}, which is not a file")
        backends = [each for each in task_backends.all() if isinstance(each, Backend)]
        if has_tables or any(each.uses_outbox for each in backends):
            project.database_alias()
    except (ImproperlyConfigured, ConfigurationError) as error:
        return [checks.Error(str(error), id="holdfast.E001")]
    return []
