"""Imports a library's task when Django starts, as Wagtail does."""

import library  # noqa: F401

from . import tasks  # noqa: F401
