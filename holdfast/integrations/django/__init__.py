"""Gives a Django project its client ``bus``, events that commit with its rows, and a backend for tasks.

As an installed app, it adds system checks, ``manage.py holdfast`` and ``manage.py holdfast_worker``.
"""

from typing import TYPE_CHECKING, Any

from holdfast.integrations.extras import needs_extra

with needs_extra("django"):
    from holdfast.integrations.django.events import publish, publish_many, resend, subscriber
    from holdfast.integrations.django.project import project_client

if TYPE_CHECKING:
    from holdfast import SyncClient
    from holdfast.integrations.django.backend import Backend

__all__ = ["Backend", "publish", "publish_many", "resend", "subscriber"]

bus: SyncClient

# Type checkers would accept any misspelled name of a module that has `__getattr__`.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name == "Backend":  # It loads the client, which a process that only publishes does not need.
            with needs_extra("django"):
                from holdfast.integrations.django.backend import Backend  # noqa: PLC0415
            return Backend
        # `bus` is lazy, because Django imports this package before the settings are ready.
        if name != "bus":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return project_client()
