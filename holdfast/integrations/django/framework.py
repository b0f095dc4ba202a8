"""Imports the task framework that the project uses: that of Django 6, or its backport django-tasks."""

import re
from importlib import import_module, metadata
from importlib.util import find_spec
from typing import Any

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

_BACKPORT = django.VERSION < (6,) or (settings.configured and "django_tasks" in settings.INSTALLED_APPS)
_PACKAGE = "django_tasks" if _BACKPORT else "django.tasks"
#: This is the first version of the backport that has the interface of Django 6.
_LOWEST = (0, 12)


def _check_backport() -> None:
    """Name the version that the backend needs. The extra allows older ones, which suffice for events."""
    needs = f"Holdfast's task backend needs django-tasks {_LOWEST[0]}.{_LOWEST[1]} or later"
    try:
        installed = metadata.version("django-tasks")
    except metadata.PackageNotFoundError:
        # A frozen program has the package without its metadata.
        if find_spec(_PACKAGE) is None:
            raise ModuleNotFoundError(needs, name=_PACKAGE) from None
        return
    if tuple(map(int, re.findall(r"\d+", installed)[:2])) < _LOWEST:
        raise ImproperlyConfigured(
            f"{needs}, but {installed} is installed. Upgrade it, or name another backend in TASKS: "
            "events and handlers work with any version"
        )


if _BACKPORT:
    _check_backport()

task_backends = import_module(_PACKAGE).task_backends
base = import_module(f"{_PACKAGE}.base")
signals = import_module(f"{_PACKAGE}.signals")
BaseTaskBackend: Any = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
