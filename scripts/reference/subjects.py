"""Says on which page of the Python reference each public name stands.

A name goes with the module that defines it. To place a new module, add its name to a subject below.
"""

from __future__ import annotations

from typing import NamedTuple


class Subject(NamedTuple):
    """Describes one page.

    Attributes:
        modules: names of modules or packages. `routes` stands for both `calls.routes` and `model.routes`.
        names: public names that do not go with their module. They precede the other calls or classes.
    """

    page: str
    title: str
    modules: str
    names: str = ""


SUBJECTS = (
    Subject(
        "publishing",
        "Publishing",
        "publishing transaction appender",
        "Client.publish Client.send Client.publish_many Client.request Client.flush Client.drain "
        "Client.transaction Ack BatchAck PublishSummary Transaction",
    ),
    Subject(
        "handlers",
        "Handlers",
        "handlers handler_errors payloads retry verdict",
        "subscriber Client.subscriber Client.include Client.run Client.ready Client.stop Record "
        "Client.worker_status WorkerStatus WorkerState",
    ),
    Subject(
        "connecting",
        "Connecting",
        "options health",
        "connect connect_sync Client SyncClient Client.start Client.close Client.health",
    ),
    Subject(
        "topics",
        "Topics",
        "topics backlog compaction erasing erasure withdrawing withdrawal",
        "Client.create_topic TopicInfo PartitionInfo",
    ),
    Subject(
        "reading",
        "Replays and tables",
        "reading cut bookmark table replays timed",
        "Client.replay Client.replay_batches Batch Table",
    ),
    Subject(
        "consuming",
        "Consuming without handlers",
        "joining consuming membership events receiving received",
        "Client.join Client.subscribe Membership SyncMembership Subscription SyncSubscription",
    ),
    Subject(
        "groups",
        "Groups",
        "groups pausing lag group_position group_diagnosis find_records resolving "
        "catching_up failed_counts failed_places",
    ),
    Subject("dead-letters", "Dead letters", "dead_letters dead_letter_requests"),
    Subject("timers", "Delays and schedules", "timers"),
    Subject("routes", "Routes and conditions", "routes conditions"),
    Subject("schemas", "Schemas", "schemas"),
    Subject("databases", "Inbox and outbox", "sqlalchemy inbox outbox", "Database Inbox"),
    Subject("testing", "Testing", "testing"),
    Subject("access", "Access and quotas", "access quotas"),
    Subject(
        "cluster",
        "The cluster and its health",
        "cluster cluster_health monitoring changes",
        "Client.status Client.statuses Client.digest ClusterInfo MemberInfo PartitionDigest",
    ),
    Subject("archive", "The archive", "archive"),
    Subject("backup", "Backups", "backup"),
)


def subject_of(name: str, module: str) -> Subject:
    """Return the subject that lists a name, or else the outermost part of its module's path.

    Raises:
        LookupError: no subject lists either.
    """
    found = [each for each in SUBJECTS if name in each.names.split()]
    found += [each for part in module.split(".") for each in SUBJECTS if part in each.modules.split()]
    if not found:
        raise LookupError(
            f"{name} has no page: add it, or its module {module.rpartition('.')[2]!r}, "
            "to a subject in scripts/reference/subjects.py"
        )
    return found[0]
