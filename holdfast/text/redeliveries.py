"""Puts the causes of redeliveries into words, for the command and the console."""

from __future__ import annotations

from holdfast.text.shell import command

#: For each cause, this holds the reason and the advice. Causes that are part of normal work have no advice.
_CAUSES = {
    # One failure in an ordered partition returns a whole prefetch, and this cause counts all of it.
    "failure": (
        "because a call failed or asked for a wait",
        "Records that only waited behind such a call count too, but have not failed. To see what still "
        "waits, run `{retries}`.",
    ),
    "death": ("because a worker died or lost its connection", "Look for the cause in the workers' logs."),
    "silence": (
        "because a worker fell silent",
        "Check whether a call blocks its worker for longer than `ack_timeout`.",
    ),
    "max_lease": (
        "because a worker exceeded max_lease",
        "Give calls that hang a `timeout`, or raise `max_lease`.",
    ),
    "reconnection": ("because a worker reconnected", "If that happens often, check the network."),
    "leader_change": ("because the leader changed", ""),
    "handover": ("because a worker left or gave work back", ""),
    "seek": ("because a seek moved the group back", ""),
    "recall": ("because the leader recalled prefetched work, as it does for a pause or a cancel", ""),
}


def redelivery_in_words(group: str, cause: str, records: int) -> tuple[str, str]:
    """Say why deliveries were repeated, and what to do. The cause may be one of a later release."""
    reason, advice = _CAUSES.get(cause, (f"for the cause {cause}", ""))
    deliveries = "1 delivery was" if records == 1 else f"{records:,} deliveries were"
    return f"{deliveries} repeated {reason}.", advice.format(retries=command("group retries", group))
