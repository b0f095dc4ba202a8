"""Reports differences between the brokers' states, and compares their stored digests of each partition.

The brokers answer at different moments, so a partition that is being written has different digests even on
healthy brokers. Copies *differ* only if their digests belong to the same log index:

* All brokers have answered at that index.
* Or each broker has given the same digest twice. Every second answer comes after the broker has applied what
  any broker had applied at its first answer. If n1 answers alike at 900 and 950, and n2 at 910 and 940, then
  both answers hold at 910.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from holdfast import Client, ClusterHealth, PartitionDigest
from holdfast.operations.findings import Finding, diverged_brokers
from holdfast.text.advice import refill_steps
from holdfast.text.shell import command
from holdfast.text.sizes import counted

Verdict = Literal["equal", "differ", "busy"]

_ROUNDS = 5
_REFILL = f"To refill a broker, {refill_steps('it')}."
_ADD_THIRD = "Before you stop a voter, add a third one, because one of two voters is no majority."
_UPGRADED = "If the brokers run different releases, the majority may have a bug, so check its records first."


@dataclass(frozen=True, slots=True)
class DigestRow:
    """Holds each broker's digest of one partition. A broker that lacks the partition is left out.

    Attributes:
        verdict: ``busy`` means that writes between the answers have prevented a comparison.
    """

    topic: str
    partition: int
    replicas: dict[str, PartitionDigest]
    verdict: Verdict

    @property
    def end_offset(self) -> int:
        return max(replica.end_offset for replica in self.replicas.values())

    def shown(self) -> str:
        """Return the common digest, or each broker's digest if they are not equal."""
        if self.verdict == "equal":
            return digest_text(next(iter(self.replicas.values())))
        return "  ".join(f"{node}={digest_text(r)}@{r.end_offset}" for node, r in self.replicas.items())


@dataclass(frozen=True, slots=True)
class DigestView:
    """Holds the replicas that were compared.

    Attributes:
        voters: the brokers that vote. Only the cure needs them, so the list is empty unless copies differ.
    """

    nodes: list[str]
    rows: list[DigestRow]
    voters: list[str]

    @property
    def verdict(self) -> Verdict:
        """Return the worst verdict of all rows."""
        found = {row.verdict for row in self.rows}
        return "differ" if "differ" in found else "busy" if "busy" in found else "equal"

    @property
    def differing(self) -> list[DigestRow]:
        return [row for row in self.rows if row.verdict == "differ"]

    def cure(self) -> str:
        """Say which brokers to refill and how, if copies differ."""
        copies = [_copies(row.replicas) for row in self.differing]
        held = {node: tuple(each.get(node) for each in copies) for node in self.nodes}
        ((usual, count),) = Counter(held.values()).most_common(1)
        if 2 * count > len(self.nodes):
            suspects = [node for node in self.nodes if held[node] != usual]
            which = f"The other brokers agree, so refill {', '.join(suspects)}."
        else:
            suspects = self.nodes
            which = "No majority agrees, so choose the broker to keep, let it lead, and refill the others."
        if len(self.voters) == 2 and any(node in self.voters for node in suspects):
            which += f" {_ADD_THIRD}"
        return f"{which} {_REFILL} {_UPGRADED}"


async def compare_replicas(bus: Client, topic: str, timeout: float, rounds: int = _ROUNDS) -> DigestView:
    """Compare the digests of all brokers. While a partition is busy, ask up to ``rounds`` times."""
    rows: dict[tuple[str, int], DigestRow] = {}
    for _ in range(rounds):
        answers = await bus.replica_digests(topic, timeout=timeout)
        found: dict[tuple[str, int], dict[str, PartitionDigest]] = {}
        for node_id, parts in answers.items():
            for part in parts:
                found.setdefault((part.topic, part.partition), {})[node_id] = part
        # A broker without any partition does not say at which index it has answered.
        at_one_index = all(answers.values()) and len({it[0].applied_index for it in answers.values()}) == 1
        rows = {
            key: _judged(key, found[key], len(answers), rows.get(key), at_one_index=at_one_index)
            for key in sorted(found)
        }
        if all(row.verdict != "busy" for row in rows.values()):
            break
    voters = []
    if any(row.verdict == "differ" for row in rows.values()):
        members = (await bus.cluster_health(timeout=timeout)).info.members
        voters = [member.node_id for member in members if not member.learner]
    return DigestView(list(answers), list(rows.values()), voters)


def of_digests(view: DigestView) -> Iterator[Finding]:
    """Yield a finding if the copies of a partition differ."""
    if differing := view.differing:
        first = differing[0]
        title = (
            f"The brokers have different records in {counted(len(differing), 'partition')}, "
            f"such as partition {first.partition} of {first.topic}"
        )
        yield Finding("digests_differ", "bad", title, view.cure(), command=command("cluster digest"))


def of_states(health: ClusterHealth) -> Iterator[Finding]:
    """Yield the findings about differences that the brokers have noticed by their hashes."""
    status = command("cluster status")
    for node_id in diverged_brokers(health):
        title = f"The state of broker {node_id} differs from that of the majority"
        advice = (
            f"It serves no clients. Start every other broker that is down, and then refill {node_id}. "
            + _REFILL
        )
        yield Finding("diverged", "bad", title, advice, command=status)
    for broker in health.brokers:
        if broker.info and (text := broker.info.state_difference) and broker.role != "diverged":
            title = f"Broker {broker.node_id} reports that the brokers' states differ"
            yield Finding("states_differ", "bad", title, f"{text[0].upper()}{text[1:]}.", command=status)


def digest_text(part: PartitionDigest) -> str:
    """Return the digest of the appends, and behind a plus sign that of the rewrites if there were any."""
    return part.digest.hex() + (f"+{part.rewrite_digest.hex()}" if part.rewrite_digest else "")


def _judged(
    key: tuple[str, int],
    replicas: dict[str, PartitionDigest],
    brokers: int,
    before: DigestRow | None,
    *,
    at_one_index: bool,
) -> DigestRow:
    """Judge one round's answers about a partition, unless the round ``before`` has decided."""
    if before is not None and before.verdict != "busy":
        return before
    copies, is_everywhere = _copies(replicas), len(replicas) == brokers
    if is_everywhere and len(set(copies.values())) == 1:
        return DigestRow(*key, replicas, "equal")
    # A broker that lacks the partition twice may have had it between its answers.
    stood_still = is_everywhere and before is not None and _copies(before.replicas) == copies
    return DigestRow(*key, replicas, "differ" if at_one_index or stood_still else "busy")


def _copies(replicas: dict[str, PartitionDigest]) -> dict[str, tuple[int, str]]:
    return {node: (part.end_offset, digest_text(part)) for node, part in replicas.items()}
