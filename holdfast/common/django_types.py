"""Recognises Django's types without importing Django. A program that has such a value has imported it."""

from __future__ import annotations

import sys
from typing import Any


def _class(module: str, name: str) -> Any:
    """Return a class of a loaded module, or else an empty tuple, of which nothing is an instance."""
    return getattr(sys.modules.get(module), name, ())


def is_lazy_text(kind: type) -> bool:
    """Tell whether this is the class of a result of ``gettext_lazy``, ``reverse_lazy`` or the like."""
    return issubclass(kind, _class("django.utils.functional", "Promise"))


def is_text_choices(kind: object) -> bool:
    """Tell whether this is a class of choices whose members are texts."""
    choices = _class("django.db.models.enums", "Choices")
    return isinstance(kind, type) and issubclass(kind, choices) and issubclass(kind, str)


def is_model(value: object) -> bool:
    """Tell whether this is an instance of a model, or stands for one as ``request.user`` does."""
    return isinstance(value, _class("django.db.models.base", "Model"))
