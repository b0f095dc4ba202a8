"""Four laws tie a type to its schema and its readers. HOLDFAST_LAW_EXAMPLES sets the number of seeds."""

import json
import os
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cache
from itertools import chain

import msgspec
import pytest

import holdfast
from holdfast import PayloadError
from holdfast.client.model.encoding import to_value
from holdfast.client.model.payloads import decoder_for
from holdfast.client.model.round_trips import IgnoredFields
from holdfast.schemas.documents import to_text
from holdfast.schemas.payload_types import field_names, to_json
from holdfast.schemas.python_types import document_of, legacy_document_of
from holdfast.schemas.validator import Validator, validator_of
from holdfast.schemas.versions import Proposal
from holdfast.testing import TestBus
from holdfast.v1.schemas_pb2 import SchemaVersion
from tests.schemas.generated_types import LEAVES, Member, draw_event, draw_events, draw_kind, optional, union

#: Each pair names a type, and a type that reads more.
WIDER = [("percent", "int"), ("int", "float"), ("int", "either"), ("int", "decimal"), ("enum", "more"),
         ("short", "str"), ("aware", "datetime"), ("naive", "datetime"), ("uuid", "str"), (r"^\w+$", "str"),
         ("by number", "by name"), ("by enum", "by name"), ("money", "decimal"), ("url", "str"),
         ("uuid4", "uuid"), ("past", "date"), ("datetime", "any")]  # fmt: skip


@pytest.fixture(params=range(int(os.environ.get("HOLDFAST_LAW_EXAMPLES", "40"))))
def rng(request):
    return random.Random(request.param)


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client) as test, client:
        await client.create_topic("t", partitions=1)
        yield client, test


def reads(kind, value):
    try:
        decoder_for(kind)(value)
    except PayloadError:
        return False
    return True


def test_a_schema_accepts_what_its_type_writes_and_refuses_wrong_numbers_and_times(rng):
    events = draw_events(rng)
    validator = Validator(to_text(document_of(union(events))))
    for event in events:
        for _ in range(5):
            value = to_value(event.draw(rng))
            assert reads(union(events), value), value
            assert validator.check(value) is None, value
        fields = json.loads(value)
        for name in fields.keys() - {"type"}:
            for doubtful in event.fields[name[:2].lower()].kind.doubtful:
                value = to_value(fields | {name: doubtful})
                violation = validator.check(value)
                assert violation.path.startswith(f"/{name}") if violation else reads(event.cls, value), value
                assert validator._without_unions.is_valid(json.loads(value)) == (violation is None)


def assert_holds(cell, sent):
    """Compare a scalar of Arrow with the object that was published."""
    import pyarrow as pa

    if sent is None:
        assert not cell.is_valid
    elif cell.type == pa.large_string():
        assert json.loads(cell.as_py()) == json.loads(to_json(sent)), (cell, sent)
    elif pa.types.is_struct(cell.type):
        kind = type(sent)
        aliases = [each.alias or name for name, each in getattr(kind, "model_fields", {}).items()]
        names = getattr(kind, "__struct_encode_fields__", aliases) or field_names(kind)
        fields = {name: getattr(sent, own) for name, own in zip(names, field_names(kind), strict=True)}
        for name, value in (fields or sent).items():
            # A TypedDict takes the aliases of the model that holds it.
            assert_holds(
                cell[name if fields or (name in cell and cell[name].is_valid) else name.upper()], value
            )
    elif pa.types.is_map(cell.type):
        for pair, value in zip(cell.values, sent.values(), strict=True):
            assert_holds(pair["value"], value)
    elif pa.types.is_list(cell.type):
        for pair in zip(cell.values, sent, strict=True):
            assert_holds(*pair)
    elif isinstance(sent, Decimal):
        assert msgspec.convert(cell.cast(pa.string()).as_py(), Decimal) == sent
    elif isinstance(sent, datetime):
        assert cell.as_py() == sent.replace(tzinfo=sent.tzinfo or UTC)
    else:
        plain = msgspec.to_builtins(sent, builtin_types=(bytes, date, timedelta), enc_hook=str)
        assert cell.as_py() == (
            plain.encode() if cell.type == pa.binary() and isinstance(plain, str) else plain
        )


async def test_all_readers_get_the_published_value_or_a_warning_is_logged(rng, bus, caplog):
    from holdfast.integrations.arrow.values import converter_for

    (client, test), events, handled = bus, draw_events(rng), []
    kind, sent = union(events), [event.draw(rng) for event in events * 2]

    @test.subscriber("t", group="g", payload=kind, ordering="partition")
    async def handle(event):
        handled.append(event)

    await client.publish_many("t", sent, keys=[str(n) for n in range(len(sent))])
    await test.settle()
    records = [record async for record in client.replay("t", payload=kind)]
    async with client.table("t", payload=kind) as table:
        assert handled == [each.payload for each in records] == [*table.values()] == sent
    for pair in zip(converter_for(kind).convert([each.value for each in records]), sent, strict=True):
        assert_holds(*pair)
    assert "read back" not in caplog.text
    assert not (await client.check_schema("t", kind)).ignored

    field, alias = draw_kind(rng, "pydantic"), rng.choice(["serialization_alias", "validation_alias"])
    lossy = draw_event(rng, "pydantic", None).changed(net=Member(field, (field.draw(rng),), (alias,)))
    for value in (lossy.draw(rng) for _ in range(3)):
        assert decoder_for(lossy.cls)(to_value(value)) == value


def compatible_change(rng, events, name):
    """Return the events after one of the additions that the manual calls compatible."""
    first, *others = events
    kind, old = draw_kind(rng, first.library), first.fields["f0"]
    if (choice := rng.randrange(4)) == 0 and first.tag:
        return [*events, draw_event(rng, first.library, name)]
    if choice == 1:
        return [first.changed(f0=old._replace(kind=optional(old.kind))), *others]
    return [first.changed(**{name: Member(kind, (kind.draw(rng),))}), *others]


def test_a_verdict_on_a_change_is_true_and_names_the_field(rng):
    first, *others = draw_events(rng)
    leaves, proposal = LEAVES[first.library], cache(Proposal)

    def verdict(old, new):
        """Return whether a change passes, with its message, after trying it on old values."""
        stored = SchemaVersion(version=1, document=proposal(union(old)).text)
        plan = proposal(union(new)).plan([stored], force=False)
        if not plan.conflict:
            decode = decoder_for(union(new))
            for event in old * 4:
                decode(to_json(event.draw(rng)))
        return not plan.conflict, (plan.conflict or " ".join(plan.warnings)).lower()

    def having(kind):
        return [first.changed(net=Member(kind)), *others]

    names = rng.choice([each for each in WIDER if each[0] in leaves])
    events, (narrow, wide) = [first, *others], (having(leaves[name]) for name in names)
    for change in ((events, compatible_change(rng, events, "net")), (narrow, wide)):
        passes, message = verdict(*change)
        assert passes, message
    for change in ((wide, narrow), (events, wide)):
        passes, message = verdict(*change)
        assert not passes
        assert ".net" in message
    passes, message = verdict(*rng.sample([wide, having(rng.choice([*leaves.values()]))], 2))
    assert passes or any(name in message for name in (".net", "address.", "point")), message
    if others:
        assert f"no longer takes {first.name.lower()}" in verdict(events, others)[1]

    passes, message = verdict(wide, events)
    assert passes == ("forbid" not in str(first.options))
    assert f"ignores {first.name.lower()}.net" in message if passes else ".net is gone" in message
    if passes:
        decode, value = decoder_for(union(events)), to_json(wide[0].draw(rng))
        assert IgnoredFields(decode).of(value, decode(value)) in ({"/net"}, {"/NET"})


def test_releases_start_in_any_order_and_undo_nothing(rng):
    releases, versions = [draw_events(rng)], []
    for name in ("second", "third"):
        releases.append(compatible_change(rng, releases[-1], name))
    proposals = [Proposal(union(each)) for each in releases]

    def start(proposal):
        """Set a schema, and tell whether that has made a version."""
        plan = proposal.plan(versions, force=False)
        assert not plan.conflict, plan.conflict
        if is_new := plan.document not in (None, *(each.document for each in versions[:1])):
            versions.insert(0, SchemaVersion(version=len(versions) + 1, document=plan.document))
        return is_new

    if rng.random() < 0.5:
        versions.append(SchemaVersion(version=1, document=to_text(legacy_document_of(union(releases[0])))))
        assert not start(proposals[0])
    for count, newest in enumerate(proposals, 1):
        start(newest)
        assert not any(map(start, rng.sample(proposals[:count], count)))
    if "$comment" in versions[0].document:
        for event in chain(*releases):
            assert validator_of(versions[0].document).check(to_json(event.draw(rng))) is None
