"""Warns of the transport options that Holdfast ignores, if the user loses something by that."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

from holdfast.integrations.task_queues import logger
from holdfast.text.typos import is_typo_of

_OWN = ("prefix", "attempts", "retention", "client")
#: With these options, Redis and SQS keep several applications apart.
_PREFIXES = ("global_keyprefix", "queue_name_prefix")
_SHARED = (
    "all applications on this cluster share their queues, and take each other's tasks. "
    "Give each its own option 'prefix'. Queued tasks stay under the default 'celery.', so set that "
    "prefix in the application that must run them"
)


def warn_of_ignored(options: Mapping[str, Any]) -> None:
    """Log each loss once in a process. To refuse or to obey an option would break running installations."""
    for name, effect in _losses(options):
        _warn(name, effect)


def _losses(options: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for name, value in options.items():
        if name in _PREFIXES and value and "prefix" not in options:
            yield name, _SHARED
        elif name == "priority_steps" or (name == "queue_order_strategy" and value != "round_robin"):
            yield name, "a worker's queues take turns. Give urgent tasks a queue with its own workers"
        elif name == "deadletter_queue" and value:
            yield name, "a task that matches no queue raises an error, and such a message is dropped"
        elif isinstance(name, str) and name not in _OWN:
            yield from ((name, f"did you mean {own!r}?") for own in _OWN if is_typo_of(name, own))


@lru_cache(maxsize=100)
def _warn(name: str, effect: str) -> None:
    logger.warning("Holdfast ignores the transport option %r: %s", name, effect)
