"""Imports the task framework that the project uses: that of Django 6, or its backport django-tasks."""

from importlib import import_module
from typing import Any

import django
from django.conf import settings

_BACKPORT = django.VERSION < (6,) or (settings.configured and "django_tasks" in settings.INSTALLED_APPS)
_PACKAGE = "django_tasks" if _BACKPORT else "django.tasks"

task_backends = import_module(_PACKAGE).task_backends
base = import_module(f"{_PACKAGE}.base")
signals = import_module(f"{_PACKAGE}.signals")
BaseTaskBackend: Any = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
