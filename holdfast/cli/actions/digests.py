"""Compares the brokers' copies of each partition, for ``holdfast cluster digest``."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from holdfast import Client, PartitionDigest
from holdfast.cli.output.printing import attributes

_ROUNDS = 5


@dataclass(frozen=True, slots=True)
class DigestRow:
    """Holds each broker's digest of one partition. ``expected`` is the number of brokers."""

    topic: str
    partition: int
    replicas: dict[str, PartitionDigest]
    expected: int

    @property
    def verdict(self) -> Literal["equal", "differ", "busy"]:
        """Compare the replicas. ``busy`` means that a write between the answers prevents a comparison."""
        found = self.replicas.values()
        if len(found) == self.expected and len({(r.end_offset, _digests(r)) for r in found}) == 1:
            return "equal"
        moved = len({r.applied_index for r in found}) > 1 and (
            len({(r.end_offset, r.rewritten_at) for r in found}) > 1 or len(found) < self.expected
        )
        return "busy" if moved else "differ"

    @property
    def end_offset(self) -> int:
        return max(replica.end_offset for replica in self.replicas.values())

    def shown(self) -> str:
        """Return the common digest, or each broker's digest if they are not equal."""
        if self.verdict == "equal":
            return _digests(next(iter(self.replicas.values())))
        return "  ".join(f"{node}={_digests(r)}@{r.end_offset}" for node, r in self.replicas.items())


@dataclass(frozen=True, slots=True)
class DigestView:
    """Holds the replicas that were compared."""

    nodes: list[str]
    rows: list[DigestRow]

    @property
    def verdict(self) -> Literal["equal", "differ", "busy"]:
        """Return the worst verdict of all rows."""
        found = {row.verdict for row in self.rows}
        return "differ" if "differ" in found else "busy" if "busy" in found else "equal"

    def as_dict(self) -> dict[str, Any]:
        partitions = [
            attributes(row, "topic partition end_offset verdict")
            | {"digests": {node: _digests(replica) for node, replica in row.replicas.items()}}
            for row in self.rows
        ]
        return {"verdict": self.verdict, "nodes": self.nodes, "partitions": partitions}


async def compare_replicas(bus: Client, topic: str, timeout: float) -> DigestView:
    """Compare the digests of all brokers. While a partition is being written to, ask a few more times."""
    for _ in range(_ROUNDS):
        answers = await bus.replica_digests(topic, timeout=timeout)
        rows: dict[tuple[str, int], DigestRow] = {}
        for node_id, parts in answers.items():
            for part in parts:
                key = (part.topic, part.partition)
                rows.setdefault(key, DigestRow(*key, {}, len(answers))).replicas[node_id] = part
        view = DigestView(list(answers), [rows[key] for key in sorted(rows)])
        if view.verdict != "busy":
            break
    return view


def _digests(part: PartitionDigest) -> str:
    """Return the digest of the appends, and behind a plus sign that of the rewrites if there were any."""
    return part.digest.hex() + (f"+{part.rewrite_digest.hex()}" if part.rewrite_digest else "")
