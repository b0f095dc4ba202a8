"""Decides whether a starting broker founds a cluster, is already a member, or waits to be added.

The settings name the members only for the founding. Afterwards the log names them, or at the first feature
level the data directory does. A start with other members would split one cluster into two, and each would
acknowledge records that the other lacks.
"""

from __future__ import annotations

from collections.abc import Collection

from holdfast.cluster.configuration import Configuration
from holdfast.errors import DataDirectoryError
from holdfast.rpc.settings import Settings
from holdfast.storage import configuration, journal, rejoin_state
from holdfast.storage.port import Store
from holdfast.storage.rejoin_state import Membership


def must_wait(settings: Settings, store: Store) -> bool:
    """Tell whether the broker has to learn its cluster's members from a leader, whatever `members` says."""
    with store.read() as reader:
        if journal.is_blank(reader):
            return settings.join_only
        # Only log entries show that the broker has joined. A stored term does not, because an empty broker
        # learns a term from any peer, even from a site that has replaced this broker's site.
        has_entries = journal.read_meta(reader).last_index > journal.FIRST_BASE_INDEX
        if settings.join_only and not has_entries and rejoin_state.read(reader) is not Membership.JOINED:
            return True
        # A broker that restarts early in its first copy of the log does not know the founders yet. It must
        # wait, instead of assuming that `members` lists them.
        is_copying = configuration.read_founders(reader) == () and not configuration.read_notes(reader)
        return is_copying and bool(settings.members)


def check_start(settings: Settings, store: Store) -> None:
    """Check the settings against what the data directory knows of its cluster.

    The members of a first start are remembered. Commits to the store; no engine may be using it yet.

    Raises:
        DataDirectoryError: the broker would start as something else than before; says what to do.
    """
    if must_wait(settings, store):
        configuration.write_founders(store.writer(), ())
        store.commit()
        return
    with store.read() as reader:
        notes = configuration.read_notes(reader)
        founders = configuration.read_founders(reader)
        blank = journal.is_blank(reader)
        voted_for = journal.read_meta(reader).voted_for
    named = set(settings.members)
    if not named and not settings.join:
        named = {settings.node_id}
    if founders is None and not notes:
        # The first release stored no members. A broker that ran alone has always voted for itself, so any
        # other vote proves that it had peers.
        if not settings.members and not blank and voted_for != settings.node_id:
            raise _lacks_members(settings, {settings.node_id, voted_for or "others"})
        if blank or not settings.join:
            configuration.write_founders(store.writer(), named)
            store.commit()
        return
    if blank and not founders and not notes and settings.members:
        # This broker waited to be added but never was, so it may found a cluster like a new broker.
        configuration.write_founders(store.writer(), named)
        store.commit()
        return
    known = set(founders or ())
    if notes:
        newest = Configuration.decode(notes[-1].content)
        if settings.members and (founders == () or newest.parents):
            return  # An added or promoted broker's `members` need not list this cluster's founders.
        known |= {member.node_id for member in newest.members}
    if settings.members:
        if not named <= known or (not notes and named != known):
            raise _refused(
                settings,
                f"`members` names {_listed(named)}, and it belongs to a cluster of {_listed(known)}; members "
                "are changed with `holdfast cluster add` and `remove`, not by settings. After `holdfast "
                "recover`, start the broker without `members`",
            )
    elif founders and len(founders) > 1:
        raise _lacks_members(settings, known)
    elif not notes and not founders and not settings.join:
        raise _refused(settings, "it waits to be added to a cluster; start it with --join")


def _lacks_members(settings: Settings, known: Collection[str]) -> DataDirectoryError:
    # Whoever asks to join expects a running cluster, which `recover` would split.
    advice = (
        "`--join` does not replace them for a broker that has founded its cluster. Set `members`, or the "
        "option `--members`, as at this broker's first start"
        if settings.join
        else "check for a missing environment variable. To continue from this broker alone, use "
        "`holdfast recover`"
    )
    return _refused(
        settings, f"it belongs to a cluster of {_listed(known)}, and no `members` are set; {advice}"
    )


def _listed(node_ids: Collection[str]) -> str:
    return ", ".join(sorted(node_ids)) or "others"


def _refused(settings: Settings, why: str) -> DataDirectoryError:
    return DataDirectoryError(f"the broker does not start on {settings.data_path}: {why}")
