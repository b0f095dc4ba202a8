"""Finds the project's task backends. Without one of Holdfast's, it imports no task framework."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from holdfast.integrations.django import project

if TYPE_CHECKING:
    from holdfast.integrations.django.backend import Backend

BACKEND_MODULE = "holdfast.integrations.django.backend"


def backends() -> list[Backend]:
    """Return the backends in ``TASKS`` that use Holdfast."""
    configured = getattr(settings, "TASKS", None)
    if not isinstance(configured, Mapping) or not any(map(_names_holdfast, configured.values())):
        return []
    from holdfast.integrations.django.backend import Backend  # noqa: PLC0415
    from holdfast.integrations.django.framework import task_backends  # noqa: PLC0415

    return [each for each in task_backends.all() if isinstance(each, Backend)]


def uses_setting() -> bool:
    """Tell whether ``HOLDFAST`` is ours. A project with only tasks may have its own setting of that name."""
    return project.has_tables() or (hasattr(settings, "HOLDFAST") and not backends())


def _names_holdfast(entry: object) -> bool:
    """Tell whether an entry of ``TASKS`` names Holdfast's backend, or a subclass of it."""
    if not isinstance(entry, Mapping) or "BACKEND" not in entry:
        return False
    try:
        named = import_string(entry["BACKEND"])
    except ImportError as error:
        raise ImproperlyConfigured(f"cannot import {entry['BACKEND']}, which TASKS names: {error}") from error
    return any(each.__module__ == BACKEND_MODULE for each in getattr(named, "__mro__", ()))
