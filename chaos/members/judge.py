"""What the checker does not know of the drill ``delivery``: pure functions over journals and what is at rest.

Each gives what is wrong, in words. What the checker does know (order, overlap, early and forgotten retries,
attempts, records lost, dead letters that are alive) it judges from the same events.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from holdfast.chaos.checker.delivery_events import (
    DeadLetter,
    Handed,
    Joined,
    LagRead,
    Redriven,
    Spot,
)
from holdfast.chaos.members import rules
from holdfast.chaos.members.evidence import SLACK, Evidence, Letter, Look, NodeLag, client_life
from holdfast.cluster.delivery.log.crash_backoff import NOT_CHARGED

#: Seconds after a change of leader, or a broken stream, within which a member may lose its place over it.
_UNSETTLED = 10.0


def _due(evidence: Evidence, group: rules.Group) -> list[Spot]:
    """Return the places of the records that a group must get. Only the mail group has redriven copies."""
    return [spot for spot in evidence.log if group.name == rules.MAIL.name or spot not in evidence.copies]


def lost_at_most_once(evidence: Evidence, group: rules.Group, members: int) -> tuple[int, list[str]]:
    """How many records nobody was handed, which is for each loss of a stream what a member may hold.

    Args:
        members: that many at once, each of which a change of leader may cost what is on its way.
    """
    handed = evidence.handed[group.name]
    lost = sorted(spot for spot in _due(evidence, group) if spot not in handed)
    changes = max(0, len(evidence.leaders) - 1)
    most = (len(evidence.gone) + changes * members) * group.max_in_flight
    if len(lost) <= most:
        return len(lost), []
    return len(lost), [
        f"{group.name}: {len(lost)} records were lost, such as {lost[:3]}; {len(evidence.gone)} processes"
        f" gone and {changes} changes of leader explain {most}"
    ]


def twice_at_most_once(evidence: Evidence, group: rules.Group) -> list[str]:
    """Records that were handled twice by a group that asked for once."""
    return [
        f"{group.name}: {spot} was handled {len(handed)} times, by {[each.session for each in handed]}"
        for spot, handed in evidence.handed[group.name].items()
        if len(handed) > 1
    ]


def unhandled(evidence: Evidence, group: rules.Group, dead: Iterable[DeadLetter]) -> list[str]:
    """Records that were neither handled to their end nor died. (That none did both, the checker judges.)"""
    died = {
        (letter.origin_topic, letter.origin_partition, letter.origin_offset)
        for letter in dead
        if letter.group == group.name
    }
    told = evidence.told[group.name]
    return [
        f"{group.name}: {spot} was never handled to its end, and is no dead letter"
        for spot in _due(evidence, group)
        if spot not in died
        and not any(each.outcome == "ack" and not each.refused for each in told.get(spot, ()))
    ]


def parked(evidence: Evidence, group: rules.Group) -> tuple[int, list[str]]:
    """How many records were set aside; those that never came back."""
    count, wrong = 0, []
    for spot, told in evidence.told[group.name].items():
        for each in told:
            if each.outcome != "park" or each.confirmed is None:
                continue
            count += 1
            if not any(handed.came > each.at for handed in evidence.handed[group.name].get(spot, ())):
                wrong.append(f"{group.name}: {spot} was parked at {each.at:.3f} and never came back")
    return count, wrong


def slow(evidence: Evidence, group: rules.Group) -> tuple[int, list[str]]:
    """Handlers that took longer than the ack timeout; those whose record was taken away though they lived."""
    count, wrong = 0, []
    for spot, handed in evidence.handed[group.name].items():
        for each in handed:
            done = next(
                (
                    told
                    for told in evidence.told[group.name].get(spot, ())
                    if told.session == each.session and told.at >= each.at
                ),
                None,
            )
            if done is None or done.at - each.at < rules.ACK_TIMEOUT:
                continue
            away = evidence.away(each.client, group.name, each.came, done.at)
            if away or not evidence.calm(each.came, done.at):
                continue
            count += 1
            if done.refused:
                wrong.append(
                    f"{group.name}: {spot} was {each.session}'s for {done.at - each.at:.1f} s, and its"
                    f" {done.outcome} was refused though its process lived: {done.refused}"
                )
            for other in handed:
                if each.came < evidence.sent(other.client, other.came) < done.at and other is not each:
                    wrong.append(
                        f"{group.name}: {spot} was taken from {each.session}, which worked on it, and came to"
                        f" {other.session}"
                    )
    return count, wrong


def refused(evidence: Evidence, group: rules.Group) -> tuple[int, list[str]]:
    """How many words came too late; those that were refused for no reason that is known.

    In a group without owners a member that neither froze nor lost its leader has what it was handed.
    """
    count, wrong = 0, []
    for spot, told in evidence.told[group.name].items():
        for each in told:
            if not each.refused:
                continue
            count += 1
            handed = [h for h in evidence.handed[group.name].get(spot, ()) if h.client == each.client]
            came = max((h.came for h in handed if h.at <= each.at), default=each.at)
            away = evidence.away(each.client, group.name, came, each.at)
            if evidence.calm(came, each.at) and not away:
                wrong.append(
                    f"{group.name}: {each.session} said {each.outcome} of {spot} at {each.at:.3f}, had it"
                    f" since {came:.3f}, and was refused: {each.refused}"
                )
    return count, wrong


def late(evidence: Evidence, group: rules.Group) -> list[str]:
    """What a frozen member said of a record that is another's by then, and was taken all the same."""
    wrong = []
    for spot, told in evidence.told[group.name].items():
        for each in told:
            if each.confirmed is None:
                continue
            handed = evidence.handed[group.name].get(spot, [])
            mine = [h for h in handed if h.session == each.session and h.at <= each.at]
            if not mine:
                continue
            for other in handed:
                sent = evidence.sent(other.client, other.came)
                if other.client == each.client or not mine[-1].came < sent < each.at - SLACK:
                    continue
                done = min(
                    (t.at for t in told if t.session == other.session and t.at >= other.at),
                    default=evidence.overs.get((group.name, other.session), math.inf),
                )
                if done > each.at + SLACK:
                    wrong.append(
                        f"{group.name}: {each.session} said {each.outcome} of {spot} at {each.at:.3f} and was"
                        f" not refused, while {other.session} worked on it since {other.came:.3f}"
                    )
    return wrong


def extended(evidence: Evidence, group: rules.Group) -> tuple[int, list[str]]:
    """Records that frozen members had asked to keep; those that came to another before that time was over."""
    count, wrong = 0, []
    for spot, handed in evidence.handed[group.name].items():
        for each in handed:
            fate = rules.fate(group, each.value, each.attempt)
            until = each.at + fate.extends - SLACK
            for gone in evidence.gone if fate.extends else ():
                mine = client_life(each.session) == (gone.client, gone.life)
                had = mine and each.at + SLACK < gone.at < _answer(evidence, each)
                if gone.until is None or not had or not evidence.calm(each.at, min(until, gone.until)):
                    continue
                count += 1
                wrong += [
                    f"{group.name}: {spot} was to stay with {each.session} until {until:.2f}, and came to"
                    f" {other.session} at {other.came:.2f}"
                    for other in handed
                    if other.client != each.client and each.at < other.came < min(until, gone.until)
                ]
    return count, wrong


def _answer(evidence: Evidence, handed: Handed) -> float:
    """When it was said what became of what was handed; infinite: never."""
    spot = handed.topic, handed.partition, handed.offset
    said = (told for told in evidence.told[handed.group].get(spot, ()) if told.session == handed.session)
    return min((told.at for told in said if told.at >= handed.at), default=math.inf)


def displaced(evidence: Evidence, group: rules.Group, looks: Iterable[Look]) -> list[str]:
    """Static members that lost their place and had not left: away for less than their grace they keep it."""
    left = {(gone.client, gone.at) for gone in evidence.gone if gone.how == "leave"}
    wrong = []
    before: frozenset[str] = frozenset()
    for look in looks:
        if look.group != group.name:
            continue
        for member in sorted(before - look.members):
            if not any(client == member and at <= look.at for client, at in left):
                wrong.append(f"{group.name}: static member {member} lost its place by {look.at:.2f}")
        before = look.members
    return wrong


def hollow(facts: Mapping[str, object]) -> list[str]:
    """What has to have happened for the rest to mean anything."""
    needed = ("handled", "nacked", "parked", "dead", "redriven", "outbox", "lags_compared")
    return [f"the run shows nothing: {name}={facts[name]}" for name in needed if not facts[name]]


def compared(reads: Iterable[LagRead]) -> int:
    """How often two nodes said how far a group is behind in a partition as of one log index."""
    seen = Counter((read.group, read.topic, read.partition, read.applied_index) for read in reads)
    return sum(count - 1 for count in seen.values())


def expelled(evidence: Evidence, looks: Iterable[Look]) -> list[str]:
    """Members that lost their place though process and stream lived, and no leader had changed."""
    joins: dict[tuple[str, str], list[Joined]] = defaultdict(list)
    for joined in sorted(evidence.joined, key=lambda joined: joined.at):
        joins[joined.group, joined.member].append(joined)
    ended = {(gone.client, gone.life): gone.at for gone in evidence.gone if gone.until is None}
    before: dict[str, Look] = {}
    wrong = []
    for look in looks:
        earlier = before.get(look.group)
        before[look.group] = look
        if earlier is None:
            continue
        for member in sorted(earlier.members - look.members):
            known = [joined for joined in joins[look.group, member] if joined.at <= look.at]
            life = client_life(known[-1].session) if known else None
            if life is None or ended.get(life, math.inf) <= look.at:
                continue
            since = earlier.asked - _UNSETTLED
            if evidence.calm(since, look.at) and not evidence.broke(life[0], look.group, since, look.at):
                wrong.append(
                    f"{look.group}: member {member} of {life[0]} lost its place between {earlier.asked:.2f}"
                    f" and {look.at:.2f}, though its process lived"
                )
    return wrong


def must_die(evidence: Evidence) -> tuple[set[Spot], set[Spot]]:
    """Places of the records that are poison, and of those that are spoiled."""
    fresh = {spot: value for spot, value in evidence.log.items() if spot not in evidence.copies}
    poison = {spot for spot, value in fresh.items() if rules.is_poison(value)}
    return poison, {spot for spot, value in fresh.items() if rules.is_spoiled(value)}


def dead(evidence: Evidence, letters: Sequence[Letter]) -> list[str]:
    """The dead letters are what had to die, each once, and say where, how often and why."""
    poison, spoiled = must_die(evidence)
    wrong = []
    for spot, count in Counter(letter.origin for letter in letters).items():
        if count > 1:
            wrong.append(f"{spot} died {count} times")
        if spot not in poison | spoiled:
            errors = next(letter.errors for letter in letters if letter.origin == spot)
            wrong.append(f"{spot} died, and was neither poison nor spoiled: {list(errors)}")
    for spot in sorted((poison | spoiled) - {letter.origin for letter in letters}):
        wrong.append(f"{spot} is no dead letter, though it had to die: {evidence.log[spot][:40]}")
    for letter in letters:
        what = f"the dead letter of {letter.origin}"
        if letter.group != rules.MAIL.name:
            wrong.append(f"{what} says that {letter.group} gave it up")
        if evidence.log.get(letter.origin) != letter.value:
            wrong.append(f"{what} is not the record that was there")
        if letter.origin in poison and letter.attempts != rules.ATTEMPTS:
            wrong.append(f"{what} says {letter.attempts} attempts of {rules.ATTEMPTS}")
        # A record that becomes a suspect gets an error, but no attempt.
        attempts = [error for error in letter.errors if not error.endswith(NOT_CHARGED)]
        if len(attempts) > letter.attempts or (len(letter.errors) < 5 and len(attempts) != letter.attempts):
            wrong.append(f"{what} has {len(letter.errors)} errors of {letter.attempts} attempts")
        why = rules.POISON if letter.origin in poison else rules.SPOILED
        if letter.origin in poison | spoiled and why not in letter.errors:
            wrong.append(f"{what} does not say why: {list(letter.errors)}")
    return wrong


def mended(evidence: Evidence, copies: Sequence[Redriven]) -> list[str]:
    """What was redriven is all that was poison, each once, and was handled, once."""
    poison, _ = must_die(evidence)
    wrong = []
    origins = Counter((copy.origin_topic, copy.origin_partition, copy.origin_offset) for copy in copies)
    for spot, count in origins.items():
        if count > 1:
            wrong.append(f"{spot} was redriven {count} times")
    for spot in sorted(poison - origins.keys()):
        wrong.append(f"{spot} was never redriven")
    for spot in sorted(origins.keys() - poison):
        wrong.append(f"{spot} was redriven, and was no poison")
    for copy in copies:
        spot = copy.topic, copy.partition, copy.offset
        acked = [told for told in evidence.told[copy.group].get(spot, ()) if told.outcome == "ack"]
        if len(acked) != 1:
            wrong.append(f"the redriven record at {spot} was handled {len(acked)} times")
        others = [name for name, handed in evidence.handed.items() if name != copy.group and handed.get(spot)]
        wrong += [f"the redriven record at {spot} reached {name} too" for name in others]
    return wrong


def outbox(sold: Sequence[str], published: Mapping[int, Sequence[tuple[str | None, str]]]) -> list[str]:
    """Every row of the outbox is published once, those of one key in order; nothing that was rolled back is.

    Args:
        sold: what was committed.
        published: key and value of the records of each partition.
    """
    seen = Counter(value for records in published.values() for _, value in records)
    wanted = Counter(sold)
    wrong = [f"{value} was published {seen[value]} times" for value in seen if seen[value] > 1]
    wrong += [f"{value} was sold and not published" for value in wanted - seen]
    wrong += [f"{value} was published and never sold" for value in sorted(seen.keys() - wanted.keys())]
    last: dict[str | None, int] = {}
    for records in published.values():
        for key, value in records:
            number = rules.number_of(value)
            if number < last.get(key, -1):
                wrong.append(f"{value} of {key} lies behind sale {last[key]}")
            last[key] = number
    return wrong


def behind(
    found: Sequence[NodeLag], nodes: Iterable[str], groups: Iterable[str], partitions: int
) -> list[str]:
    """Every node says of every group and partition that nothing is left, and the same."""
    wrong = []
    said: dict[tuple[str, str, int], dict[str, NodeLag]] = defaultdict(dict)
    for lag in found:
        said[lag.group, lag.topic, lag.partition][lag.node] = lag
        if lag.records or lag.seconds or lag.retrying or lag.floor != lag.end:
            wrong.append(
                f"{lag.node} says that {lag.group} is {lag.records} records and {lag.seconds:g} s behind in"
                f" {lag.topic}/{lag.partition}, {lag.retrying} waiting; floor {lag.floor}, end {lag.end}"
            )
    for group in groups:
        for partition in range(partitions):
            place = said[group, rules.FEED, partition]
            if missing := sorted(set(nodes) - place.keys()):
                wrong.append(f"{', '.join(missing)} said nothing of {group} in {rules.FEED}/{partition}")
            if len({(lag.floor, lag.end) for lag in place.values()}) > 1:
                wrong.append(f"nodes differ on where {group} is in {rules.FEED}/{partition}")
    return wrong
