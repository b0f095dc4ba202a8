"""Chooses the handler of each record, among handlers of one group whose payload types have different tags."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NoReturn

from holdfast.client.handlers.definition.subscriber import AnyHandler, Handler, Options
from holdfast.client.model.handler_errors import PayloadError
from holdfast.client.model.payload_tags import Shape
from holdfast.client.model.payloads import decoder_for
from holdfast.client.model.types import Record

#: The cache holds the handler choices of at most this many topics. A pattern may match more.
_MAX_TOPICS = 1_024
#: An error shows this many characters of a tag's value.
_SHOWN = 40

_to_object = decoder_for(dict)


class Dispatcher(Handler[Any, Any]):
    """Stands for several handlers as one member. It is itself the handler of records of unknown types.

    Args:
        options: those of the member.
        replay: choose among the handlers' ``on_replay`` functions.
    """

    def __init__(self, handlers: Sequence[AnyHandler], options: Options, *, replay: bool = False) -> None:
        super().__init__(_take_unknown, options)
        self._handlers = handlers
        self._replay = replay
        self._choice = lru_cache(_MAX_TOPICS)(
            lambda topic: _Choice([each for each in handlers if each.options.reads(topic)])
        )
        self._tags = sorted({name for each in handlers for tags in tags_of(each, handlers) for name in tags})
        self.name = " + ".join(each.name for each in handlers)
        self.decode = self._refuse
        self.choose = self._choose
        # The member joins replays only if each of its handlers takes part in them. Otherwise a replay would
        # count the skipped records of the other types as handled.
        if not replay and all(each.for_replays for each in handlers):
            self.for_replays = Dispatcher(handlers, options.in_replays(), replay=True)

    @property
    def parts(self) -> Sequence[AnyHandler]:
        """Return the handlers that this member calls."""
        if self._replay:
            return [each.for_replays for each in self._handlers if each.for_replays]
        return self._handlers

    def _choose(self, record: Record) -> AnyHandler:
        handler = self._choice(record.topic).of(record.value)
        if handler is not None and self._replay:
            handler = handler.for_replays
        return handler or self

    def _refuse(self, value: bytes) -> NoReturn:
        found = _to_object(value)
        tags = [f"{name}={found[name]!r:.{_SHOWN}}" if name in found else f"no {name}" for name in self._tags]
        raise PayloadError(f"no handler takes a value with {', '.join(tags)}")


class _Choice:
    """Chooses among the handlers that read one topic."""

    def __init__(self, handlers: Sequence[AnyHandler]) -> None:
        # If a topic has only one handler, that handler gets all of the topic's records, whatever their tags.
        tags = {each: tags_of(each, handlers) if len(handlers) > 1 else [] for each in handlers}
        self._tagged = [(each, one) for each in handlers for one in tags[each]]
        self._rest = next((each for each in handlers if not tags[each]), None)
        self._deletions = next((each for each in handlers if each.takes_none), self._rest)
        self._own_decoders = [
            (each, [shape.kind for shape in each.shapes])
            for each in handlers
            if tags[each] and each.options.decode is not None
        ]

    def of(self, value: bytes) -> AnyHandler | None:
        """Return the handler of a value, or None if there is none."""
        if not value:
            return self._deletions
        return self._by_tags(value) or self._by_decoding(value) or self._rest

    def _by_tags(self, value: bytes) -> AnyHandler | None:
        try:
            found = _to_object(value) if self._tagged else {}
        except PayloadError:
            return None
        matches = {handler for handler, tags in self._tagged if _matches(found, tags)}
        return matches.pop() if len(matches) == 1 else None

    def _by_decoding(self, value: bytes) -> AnyHandler | None:
        """Ask the ``decode=`` functions, which may read other formats, or old records without a tag."""
        for handler, kinds in self._own_decoders:
            with suppress(PayloadError):
                if type(handler.decode(value)) in kinds:
                    return handler
        return None


def tags_of(handler: AnyHandler, among: Sequence[AnyHandler]) -> list[dict[str, tuple[object, ...]]]:
    """Return the tags that select each of a handler's types. A handler without any takes the rest."""
    others = [shape for each in among for shape in each.shapes]
    tags = [_deciding_tags(shape, others) for shape in handler.shapes]
    return tags if all(tags) else []


def _deciding_tags(shape: Shape, others: Sequence[Shape]) -> dict[str, tuple[object, ...]]:
    names = {name for other in others for name in shape.differences(other)}
    # If no field tells the types apart, use the constant fields. A field with several allowed values, such as
    # a currency, is data and not a tag.
    names = names or {name for name, values in shape.tags.items() if len(values) == 1}
    # The values are tuples and not sets, because a record's field may be a list or dict, which is unhashable.
    return {name: tuple(shape.tags[name]) for name in names}


def _matches(found: dict[str, Any], tags: dict[str, tuple[object, ...]]) -> bool:
    """Tell whether an object has one of these tags and contradicts none. Old records may lack a newer tag."""
    agreed = [found[name] in values for name, values in tags.items() if name in found]
    return bool(agreed) and all(agreed)


async def _take_unknown(payload: Any) -> None:
    raise AssertionError("the decoder refuses every value")
