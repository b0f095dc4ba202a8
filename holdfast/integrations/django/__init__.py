"""Provides a backend for Django's tasks. As an installed app, it adds ``manage.py holdfast_worker``."""

from holdfast.integrations.extras import needs_extra

with needs_extra("django"):
    from holdfast.integrations.django.backend import Backend

__all__ = ["Backend"]
