"""Describes the schemas of topics, and the results of checking stored records."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal

from holdfast.v1 import schemas_pb2


@dataclass(frozen=True, slots=True)
class SchemaInfo:
    """Describes one version of a topic's schema.

    Attributes:
        document: the JSON Schema.
        mode: "enforce" refuses invalid records; "warn" stores and counts them.
        breaking: this version was forced, and may refuse values that earlier versions allowed.
        violations: the number of invalid records. A restart resets a broker's count, as does a change of
            schema or mode. A record that is sent again counts again.
        last_violation: the path and rule of one broker's last violation.
            It is empty unless you may consume the topic.
        warnings: the warnings of ``set_schema``, and the brokers whose violations could not be counted.
    """

    topic: str
    version: int
    document: Any
    mode: Literal["enforce", "warn"]
    breaking: bool
    defined_at: datetime
    defined_by: str
    violations: int = 0
    last_violation: str = ""
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class SchemaProblem:
    """Counts the stored records that fail with one error, and gives the first one's position."""

    error: str
    records: int
    partition: int
    offset: int


@dataclass(frozen=True, slots=True)
class SchemaReport:
    """Tells whether a type can read the stored records of a topic.

    Attributes:
        checked: the records that were decoded, including those that failed.
        deletions: the tombstones of a compacted topic, which are not decoded.
        problems: the first 100 different errors, the most frequent first. ``failed`` counts all errors.
        ignored: the paths of the first 100 stored fields that the type ignores, each with its number of
            records. They do not affect ``ok``.
    """

    topic: str
    checked: int
    failed: int
    deletions: int
    problems: tuple[SchemaProblem, ...]
    ignored: tuple[tuple[str, int], ...] = ()

    @property
    def ok(self) -> bool:
        """Tell whether no record has failed."""
        return not self.failed

    def __bool__(self) -> bool:
        return self.ok


def from_schema_info(topic: str, info: schemas_pb2.SchemaInfo) -> SchemaInfo:
    """Convert a broker's answer that has a schema."""
    schema = info.schema
    return SchemaInfo(
        topic,
        schema.version,
        json.loads(schema.document),
        "warn" if schema.warn_only else "enforce",
        schema.breaking,
        datetime.fromtimestamp(schema.defined_at_us / 1e6, UTC),
        schema.defined_by,
        info.violations,
        info.last_violation,
        tuple(info.warnings),
    )
