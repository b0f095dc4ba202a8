"""Checks that no counter, list or answer of ``where`` contradicts the state of a record in the model."""

from .readers import event_of
from .reference import GROUP_LETTERS, REVIEW_LETTERS, ROUTE_LETTERS, SOURCES, WAITING

#: The states of which each answer of ``where`` is true. Other caveats say that the brokers cannot know.
GROUP_WORDS = {
    "not delivered": {"waiting"},
    "retrying": {"restored"},
    "parked": {"parked"},
    "dead": set(),  # This answer is true while the dead letter is stored.
    "done": {"handled"},
    "filtered": {"filtered"},
    "for another group": {"filtered", "discarded"},
    "filter failed": {"failed", "dead"},  # An erase can remove the dead letter.
}
ROUTE_WORDS = {
    "pending": {"waiting"},
    "copied": {"handled"},
    "no match": {"filtered"},
    "failed": {"failed", "dead"},
}


def name_of_listed(letter):
    owner, event = letter.group.removeprefix("_route/"), event_of(letter.timestamp)
    return owner, event, letter.origin_topic, letter.origin_offset, bool(letter.replay)


def name_of(letter):
    original = letter.record.original
    return letter.owner, original.event, original.topic, original.offset, letter.from_replay


async def check_letters(bus, model):
    counts = {topic.name: topic.dead_letters for topic in (await bus.summary(contains=".dead")).topics}
    for topic in (GROUP_LETTERS, ROUTE_LETTERS):
        listed = sorted([name_of_listed(letter) async for letter in bus.dead_letters(topic)])
        assert listed == sorted(map(name_of, model.listed(topic))), f"the list of {topic}"
        assert (counts[topic] or 0) == len(listed), f"the summary of {topic}"


async def check_group(bus, model, group):
    _check_lag(sum(lag.records for lag in await bus.lag(group.name)), model, group, SOURCES)
    info = await bus.group(group.name)
    assert info.filter_errors == group.filter_errors, "the count of filter errors"
    assert bool(info.last_filter_error) == bool(group.filter_errors), "the last filter error"
    assert info.missed >= group.counts["needed"], "what a group missed"
    assert info.missed <= group.counts["missed"] + group.counts["gaps"], "a group counts too much as missed"


async def check_letter_group(bus, model, group):
    info = await bus.group(group.name)
    assert info.skipped_letters == group.counts["filtered"], "the count of skipped dead letters"
    assert not sum(lag.records for lag in await bus.lag(group.name)), f"the lag of {group.name}"
    if REVIEW_LETTERS in group.topics:
        async for record in bus.replay(REVIEW_LETTERS):
            found = await bus.find_record(REVIEW_LETTERS, 0, record.offset)
            (answer,) = (each for each in found.groups if each.group == group.name)
            (state,) = {group.states[each] for each in model.stored(REVIEW_LETTERS)}
            assert answer.caveat == {"filtered": "nested letter", "handled": None}[state], "where"


async def check_replay(bus, replay):
    info, counts = await bus.replay_info(replay.name), replay.counts
    assert (info.handled, info.dead) == (counts["handled"], counts["dead"]), "the counts of a replay"
    assert info.handled + info.filtered + info.dead == info.done, "the sum of a replay"
    assert info.missed >= counts["needed"], "what a replay missed"
    assert info.unsettled >= counts["unsettled"], "what a replay left out"
    if info.state == "done":
        assert all(replay.skips(record) for record in replay.waiting()), "a replay is done too early"
        assert info.done + info.missed == info.total, "the total of a replay"
        if not info.handled or info.dead or info.missed or info.unsettled:
            assert info.reason, "a replay reads like a success"


async def check_route(bus, model, route):
    info, counts = await bus.route(route.name), route.counts
    assert info.routed == counts["handled"], "the count of copies"
    assert info.errors == counts["failed"] + counts["dead"], "the count of a route's errors"
    # A route that is behind may learn only from its next step what it has missed.
    assert info.missed + info.lag >= counts["needed"], "what a route missed"
    assert info.missed <= counts["missed"] + counts["discarded"] + counts["gaps"], (
        "a route counts too much as missed"
    )
    _check_lag(info.lag, model, route, route.sources)


def _check_lag(lag, model, reader, topics):
    """Check a lag, which may include removed records until the reader has passed their offsets."""
    waiting = sum(not record.removed for record in reader.waiting())
    gaps = len(model.log(*topics)) - len(model.stored(*topics))
    assert waiting <= lag <= waiting + gaps, f"the lag of {reader.name}"


async def check_where(bus, model, record):
    found = await bus.find_record(record.topic, 0, record.offset)
    # After a seek, the dead letter or the copy from an earlier pass is still a true answer.
    letters = [each for each in model.letters if each.record.original is record and not each.from_replay]
    died_in = {each.owner for each in letters if not each.record.removed}
    assert {answer.group for answer in found.groups} == set(model.groups)
    for answer in found.groups:
        group = model.groups[answer.group]
        state, word = group.states[record], answer.caveat or answer.stage
        problem = f"where says {word!r} of a record that is {state} in {group.name}"
        if record.removed:
            assert word != "done" or state == "handled", problem
            assert word != "missed" or state != "handled", problem
            assert word != "not delivered" or record.removed != "expired", problem
            continue
        assert (answer.stage in ("done", "dead")) == (state not in WAITING), problem
        if state == "dead" and group.name in died_in:
            assert word == "dead", problem
        elif word in GROUP_WORDS:
            assert state in GROUP_WORDS[word] or (word == "dead" and group.name in died_in), problem
        else:
            lacks_original = record.original and record.original.removed
            assert record.index < group.sure_from or record.is_deletion or lacks_original, problem
    for answer in () if record.removed else found.routes:
        route = model.routes[answer.route]
        state = route.states[record]
        problem = f"where says {answer.stage!r} of a record that is {state} in {route.name}"
        assert (answer.stage == "pending") == (state == "waiting"), problem
        if answer.copy:
            assert record in [each.original for each in model.stored(answer.copy[0])], problem
            if state == "handled" and answer.stage != "copied":
                # A route does not store its former targets, so the answer must say that one may have a copy.
                assert record not in [each.original for each in model.log(route.to)], problem
                assert "a former target may have a copy" in answer.detail, problem
        elif state == "discarded":
            assert "a seek" in answer.detail or answer.stage == "no match", problem
        elif answer.stage in ROUTE_WORDS and "present definition" not in answer.detail:
            assert state in ROUTE_WORDS[answer.stage], problem
