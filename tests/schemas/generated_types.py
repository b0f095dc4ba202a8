"""Draws payload types and their values from a seed, the same under each version of pydantic."""

import dataclasses
import enum
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import reduce
from ipaddress import IPv4Address, IPv6Address
from operator import or_
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, Optional
from uuid import UUID

import msgspec
import pydantic
from msgspec import Meta
from pydantic import BeforeValidator, Field, PlainSerializer
from typing_extensions import TypedDict

Size = enum.Enum("Size", {"S": "s", "M": "m"})
MoreSizes = enum.Enum("MoreSizes", {"S": "s", "M": "m", "L": "l"})
Right = enum.IntFlag("Right", "READ WRITE ADMIN")
Day = enum.Flag("Day", "MON TUE")


class Point(NamedTuple):
    at: datetime
    price: Decimal


class Address(TypedDict):
    city: str
    since: date


if pydantic.VERSION.startswith("2.7."):
    # This version itself cannot read a union whose models give one TypedDict different aliases.
    Address.__pydantic_config__ = {"alias_generator": None}


class Kind(NamedTuple):
    """Holds a field's type, a source of its values, and JSON values that the type may refuse."""

    hint: Any
    draw: Callable
    doubtful: tuple = ()


def among(*values):
    return lambda rng: rng.choice(values)


def text(letters='aZ9_ üß漢٣😀\n"\\\x1c\xa0\ufeff', least=0):
    return lambda rng: "".join(rng.choices(letters, k=rng.randint(least, 6)))


def moment(*zones):
    def draw(rng):
        start = datetime(rng.choice([1972, 2000, 2024, 2100]), 2, 28, tzinfo=rng.choice(zones))
        return start + timedelta(
            rng.choice([1, rng.randrange(366)]), rng.randrange(86_400), rng.choice([0, 250_000])
        )

    return draw


def cents(rng):
    return Decimal(rng.randrange(1, 10**6)).scaleb(-2)


INDIA = timezone(timedelta(hours=5, minutes=30))
TIMES = (
    "", "2026-01-02T03:04Z", "2026-01-02 03:04:05+00", "2026-02-29T03:04:05Z", "2100-02-29T03:04:05Z",
    "03:04", "P", "yesterday",
    "2026-04-31T03:04:05", "2026-01-02T24:00:00Z", "20260102T03:04:05", "2026-01-02T03:04:60Z", "03:04:05+01",
    "2026-01-02T03:04:05", "2026-01-02T03:04:05Z", "0000-01-02T03:04:05Z", "2026-13-01", "P1Y", "PT1.5H1M",
)  # fmt: skip
NUMBERS = ("12,50", "", "1e", "€1", "NaN", "-5", "0.00", "1.234", "123456", -5, 0, 1.5, 101, True)
PATTERNS = {
    r"^\w+$": text("aZ_9üß漢٣", 1),
    r"^[\w .-]+$": text("a .-ü", 1),
    r"^\d{1,6}$": text("07٣", 1),
    r"^[^\W\d]+$": text("aü漢", 1),
    r"^\S+$": text("a😀\ufeff", 1),
    r"^[^@\s]+@\w+\s?$": among("ü\ufeff@é\x85", "a@b"),
    r"(?i)^[a-c]+$": text("aB", 1),
}


def leaves(library):
    """Return the types without fields of their own, by name."""
    limit = Field if library == "pydantic" else Meta
    found = {
        "int": Kind(int, lambda rng: rng.randint(-(2**53), 2**53), NUMBERS),
        "float": Kind(float, lambda rng: rng.uniform(-1, 1) * 10.0 ** rng.randint(-20, 20), NUMBERS),
        "percent": Kind(Annotated[int, limit(gt=0, le=100)], lambda rng: rng.randint(1, 100), NUMBERS),
        "bool": Kind(bool, among(True, False)),
        "str": Kind(str, text()),
        "short": Kind(Annotated[str, limit(min_length=1, max_length=6)], text(least=1)),
        "bytes": Kind(Annotated[bytes, limit(min_length=2)], among(b"abc", "ü".encode())),
        "decimal": Kind(Decimal, lambda rng: -cents(rng).scaleb(rng.randint(-12, 12)), NUMBERS),
        "datetime": Kind(datetime, moment(None, UTC, INDIA), TIMES),
        "date": Kind(date, lambda rng: moment(None)(rng).date(), TIMES),
        "time": Kind(time, lambda rng: moment(None, INDIA)(rng).timetz(), TIMES),
        "duration": Kind(
            timedelta,
            lambda rng: timedelta(rng.choice([0, -1, 800]), rng.choice([0, 0.5, 60, 3600, 3725])),
            TIMES,
        ),
        "uuid": Kind(UUID, lambda rng: UUID(int=rng.getrandbits(128))),
        "enum": Kind(Size, among(*Size)),
        "more": Kind(MoreSizes, among(*MoreSizes)),
        "int flag": Kind(Right, lambda rng: Right(rng.randrange(8))),
        "flag": Kind(Day, lambda rng: Day(rng.randrange(4))),
        "version": Kind(Literal[2], among(2)),
        "currency": Kind(Literal["EUR"], among("EUR")),
        "choice": Kind(Literal["a", "b"], among("a", "b")),
        "either": Kind(int | str, among(1, "1", "a")),
        "any": Kind(Any, among(1, "a", [1, None], {"a": {}})),
        "free": Kind(dict[str, Any], among({}, {"a": [1]})),
        "set": Kind(frozenset[int], among(frozenset(), frozenset({1}))),
        "by name": Kind(dict[str, int], among({"ü": 1})),
        "by number": Kind(dict[int, int], among({-1: 1})),
        "by enum": Kind(dict[Size, int], among({Size.S: 1})),
        "by date": Kind(dict[date, int], among({date(2026, 1, 2): 1})),
        "by word": Kind(dict[Annotated[str, limit(pattern=r"^\w+$")], int], among({"ü": 1})),
        "point": Kind(Point, lambda rng: Point(moment(UTC)(rng), cents(rng)), (["", "1"],)),
        "address": Kind(Address, among({"city": "Köln", "since": date(2026, 1, 2)})),
        **{name: Kind(Annotated[str, limit(pattern=name)], draw) for name, draw in PATTERNS.items()},
    }
    if library != "pydantic":
        return found | {
            "aware": Kind(Annotated[datetime, Meta(tz=True)], moment(UTC, INDIA), TIMES),
            "naive": Kind(Annotated[datetime, Meta(tz=False)], moment(None), TIMES),
            "infinite": Kind(Decimal, among(Decimal("-Infinity"))),
            "line": Kind(Annotated[str, Meta(pattern="^a$")], among("a", "a\n")),
            "lookahead": Kind(Annotated[str, Meta(pattern=r"^(?!b)\w\Z")], among("a")),
        }
    split = BeforeValidator(lambda value: value.split(",") if isinstance(value, str) else value)
    return found | {
        "aware": Kind(pydantic.AwareDatetime, moment(UTC, INDIA), TIMES),
        "naive": Kind(pydantic.NaiveDatetime, moment(None), TIMES),
        "past": Kind(pydantic.PastDate, among(date(2000, 1, 2))),
        "money": Kind(Annotated[Decimal, Field(gt=0, max_digits=6, decimal_places=2)], cents, NUMBERS),
        "tenths": Kind(Annotated[float, Field(multiple_of=0.1)], among(0.1 * 3, 0.2)),
        "url": Kind(
            pydantic.HttpUrl, among(*map(pydantic.TypeAdapter(pydantic.HttpUrl).validate_python, URLS))
        ),
        "uuid4": Kind(pydantic.UUID4, lambda rng: UUID(int=rng.getrandbits(128), version=4)),
        "ipv4": Kind(IPv4Address, among(IPv4Address("192.0.2.1"))),
        "ipv6": Kind(IPv6Address, among(IPv6Address("fe80::1%eth0"))),
        "path": Kind(Path, among(Path("a b/ü"))),
        "epoch": Kind(
            Annotated[datetime, PlainSerializer(lambda at: at.timestamp())], moment(UTC), ("", "soon")
        ),
        "iso": Kind(Annotated[datetime, PlainSerializer(lambda at: at.isoformat())], moment(UTC)),
        "as float": Kind(
            Annotated[Decimal, PlainSerializer(lambda n: round(float(n), 3), float, "json")],
            lambda rng: cents(rng) + Decimal("0.001"),
            ("12,50",),
        ),
        "joined": Kind(
            Annotated[list[str], split, PlainSerializer(lambda items: ",".join(sorted(items)))],
            among(["a", "b"]),
        ),
    }


URLS = ("https://shop.example/?filter[size]=m", "http://shop.example/a|b")
LEAVES = {library: leaves(library) for library in ("dataclass", "msgspec", "pydantic")}
_OPTIONS = {
    "dataclass": [{}, {"slots": True}],
    "msgspec": [{}, {"rename": "upper"}, {"omit_defaults": True}, {"forbid_unknown_fields": True}],
    "pydantic": [
        {},
        {"extra": "forbid"},
        {"alias_generator": str.upper, "populate_by_name": True},
        {"json_schema_serialization_defaults_required": True},
    ],
}


class Member(NamedTuple):
    """Describes a field. ``default`` holds the default, or nothing for a required field."""

    kind: Kind
    default: tuple = ()
    aliases: tuple = ()


@dataclasses.dataclass
class Event:
    """Builds a class from its description, and draws objects of it."""

    library: str
    name: str
    fields: dict[str, Member]
    options: dict
    tag: str | None = None

    def __post_init__(self):
        fields = dict(self.fields)
        if self.tag and self.library != "msgspec":
            fields["type"] = Member(Kind(Literal[self.tag], among(self.tag)), (self.tag,))
        specs = [(name, each.kind.hint, self._field(name, each)) for name, each in fields.items()]
        if self.library == "pydantic":
            by_name = {name: (hint, field) for name, hint, field in specs}
            self.cls = pydantic.create_model(self.name, __config__=dict(self.options), **by_name)
        elif self.library == "msgspec":
            self.cls = msgspec.defstruct(self.name, specs, tag=self.tag, kw_only=True, **self.options)
        else:
            self.cls = dataclasses.make_dataclass(self.name, specs, kw_only=True, **self.options)

    def _field(self, name, member):
        options = {}
        for value in member.default:
            is_simple = isinstance(value, int | str | None)
            options = {"default": value} if is_simple else {"default_factory": among_one(value)}
        if self.library == "pydantic":
            aliases = {"alias": name} if name == "type" else dict.fromkeys(member.aliases, f"{name}-x")
            return Field(**options, **aliases)
        return (msgspec.field if self.library == "msgspec" else dataclasses.field)(**options)

    def draw(self, rng):
        """Return an object, in which some fields have their defaults."""
        values = {
            n: each.kind.draw(rng)
            for n, each in self.fields.items()
            if not each.default or rng.random() < 0.7
        }
        return getattr(self.cls, "model_construct", self.cls)(**values)

    def changed(self, **fields):
        """Return the event with these fields added, replaced or, for None, removed."""
        return dataclasses.replace(self, fields={n: f for n, f in (self.fields | fields).items() if f})


def among_one(value):
    return lambda: value


def optional(kind):
    return Kind(Optional[kind.hint], lambda rng: rng.choice([None, kind.draw(rng)]), kind.doubtful)  # noqa: UP045


def draw_kind(rng, library, depth=0):
    """Return a leaf, a container or a nested class."""
    shape = rng.randrange(12) if depth < 2 else 12
    if shape == 0:
        events = draw_events(rng, library, depth + 1)[: 1 if library == "dataclass" else 2]
        return Kind(union(events), lambda rng: rng.choice(events).draw(rng))
    if shape > 4:
        return rng.choice([*LEAVES[library].values()])
    hint, draw, doubtful = inner = draw_kind(rng, library, depth + 1)
    return [
        optional(inner),
        Kind(
            list[hint], lambda rng: [draw(rng) for _ in range(rng.randrange(3))], tuple([v] for v in doubtful)
        ),
        Kind(dict[str, hint], lambda rng: {"k": draw(rng)}, tuple({"k": v} for v in doubtful)),
        Kind(tuple[hint, hint], lambda rng: (draw(rng), draw(rng)), tuple([v, v] for v in doubtful)),
    ][shape - 1]


def draw_event(rng, library, tag, depth=0):
    """Return a class of one to four fields."""
    fields = {}
    for number in range(rng.randint(1, 4)):
        kind = draw_kind(rng, library, depth)
        fields[f"f{number}"] = Member(
            kind, rng.choice([(), (kind.draw(rng),)]), rng.choice([(), (), ("alias",)])
        )
    return Event(library, f"E{rng.getrandbits(32):x}", fields, rng.choice(_OPTIONS[library]), tag)


def draw_events(rng, library=None, depth=0):
    """Return the members of a topic's type: a class without a tag, or up to three with tags."""
    library = library or rng.choice([*LEAVES, "pydantic"])
    return [draw_event(rng, library, tag, depth) for tag in rng.choice([[None], "a", "ab", "abc"])]


def union(events):
    return reduce(or_, (each.cls for each in events))
