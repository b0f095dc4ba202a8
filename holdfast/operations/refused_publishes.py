"""Says whose publishes the brokers refuse, to which topics, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from holdfast import Activity
from holdfast.errors import InvalidArgumentError, PermissionDeniedError, QuotaExceededError, UnknownTopicError
from holdfast.operations.findings import Finding
from holdfast.text.plain_text import plain
from holdfast.text.shell import command

#: More refusals than these in five minutes need a person, as in the alert ``HoldfastPublishRefused``.
_TOLERATED = 30
_NAMED = 3


def of_refused_publishes(activity: Activity) -> Iterator[Finding]:
    """Yield a finding for each frequent reason, which names its largest sources."""
    totals, sources = Counter[str](), dict[str, Counter[tuple[str, str]]]()
    for _, name, reason, value in activity.readings:
        if name == "refused_publishes":
            totals[reason] += int(value)
    for reason, topic, identity, count in activity.refused_publishes:
        sources.setdefault(reason, Counter())[topic, identity] += count
    for reason, total in totals.most_common():
        if total > _TOLERATED:
            largest = sources.get(reason, Counter()).most_common(_NAMED)
            named = ", ".join(_in_words(*names, count) for names, count in largest)
            title = f"In five minutes, {total:,} publishes were refused with {reason}" + (
                named and f": {named}"
            )
            topic, identity = largest[0][0] if largest else ("", "")
            advice = "The publishers' errors say what to do."
            if reason == InvalidArgumentError.reason and topic:
                # A violation of a schema has no reason of its own.
                advice += f" The records may violate a schema; `{command('schema show', topic)}` shows it."
            step = _next_step(reason, topic, identity)
            yield Finding("refused_publishes", "warn", title, advice, command=step)


def _in_words(topic: str, identity: str, count: int) -> str:
    return f"{count:,}" + (topic and f" to {topic}") + (identity and f" by {plain(identity)}")


def _next_step(reason: str, topic: str, identity: str) -> str:
    if reason == QuotaExceededError.reason:
        return command("quota list")
    if reason == UnknownTopicError.reason:
        return command("topic list")
    if reason == PermissionDeniedError.reason:
        return command("auth check", identity, "publish", topic) if identity and topic else ""
    return command("topic describe", topic) if topic else ""
