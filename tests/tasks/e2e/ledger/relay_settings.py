"""Configures a project that only publishes."""

from .settings import DATABASES, HOLDFAST, INSTALLED_APPS  # noqa: F401

INSTALLED_APPS = INSTALLED_APPS[1:]
