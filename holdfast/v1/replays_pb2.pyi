from holdfast.v1 import bus_pb2 as _bus_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReplayState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    REPLAY_STATE_UNSPECIFIED: _ClassVar[ReplayState]
    REPLAY_STATE_RUNNING: _ClassVar[ReplayState]
    REPLAY_STATE_PAUSED: _ClassVar[ReplayState]
    REPLAY_STATE_DONE: _ClassVar[ReplayState]
REPLAY_STATE_UNSPECIFIED: ReplayState
REPLAY_STATE_RUNNING: ReplayState
REPLAY_STATE_PAUSED: ReplayState
REPLAY_STATE_DONE: ReplayState

class ReplayDefinition(_message.Message):
    __slots__ = ("group", "start", "end", "topics", "where", "rate", "time_basis")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    TIME_BASIS_FIELD_NUMBER: _ClassVar[int]
    group: str
    start: _bus_pb2.Position
    end: _bus_pb2.Position
    topics: _containers.RepeatedScalarFieldContainer[str]
    where: str
    rate: float
    time_basis: _bus_pb2.TimeBasis
    def __init__(self, group: _Optional[str] = ..., start: _Optional[_Union[_bus_pb2.Position, _Mapping]] = ..., end: _Optional[_Union[_bus_pb2.Position, _Mapping]] = ..., topics: _Optional[_Iterable[str]] = ..., where: _Optional[str] = ..., rate: _Optional[float] = ..., time_basis: _Optional[_Union[_bus_pb2.TimeBasis, str]] = ...) -> None: ...

class NamedReplay(_message.Message):
    __slots__ = ("name", "definition", "state", "reason", "members", "total", "done", "missed", "retrying", "expected_end_us", "started_by", "started_at_us", "outcomes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_END_US_FIELD_NUMBER: _ClassVar[int]
    STARTED_BY_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_US_FIELD_NUMBER: _ClassVar[int]
    OUTCOMES_FIELD_NUMBER: _ClassVar[int]
    name: str
    definition: ReplayDefinition
    state: ReplayState
    reason: str
    members: int
    total: int
    done: int
    missed: int
    retrying: int
    expected_end_us: int
    started_by: str
    started_at_us: int
    outcomes: ReplayOutcomes
    def __init__(self, name: _Optional[str] = ..., definition: _Optional[_Union[ReplayDefinition, _Mapping]] = ..., state: _Optional[_Union[ReplayState, str]] = ..., reason: _Optional[str] = ..., members: _Optional[int] = ..., total: _Optional[int] = ..., done: _Optional[int] = ..., missed: _Optional[int] = ..., retrying: _Optional[int] = ..., expected_end_us: _Optional[int] = ..., started_by: _Optional[str] = ..., started_at_us: _Optional[int] = ..., outcomes: _Optional[_Union[ReplayOutcomes, _Mapping]] = ...) -> None: ...

class ReplayOutcomes(_message.Message):
    __slots__ = ("handled", "filtered", "dead", "unsettled")
    HANDLED_FIELD_NUMBER: _ClassVar[int]
    FILTERED_FIELD_NUMBER: _ClassVar[int]
    DEAD_FIELD_NUMBER: _ClassVar[int]
    UNSETTLED_FIELD_NUMBER: _ClassVar[int]
    handled: int
    filtered: int
    dead: int
    unsettled: int
    def __init__(self, handled: _Optional[int] = ..., filtered: _Optional[int] = ..., dead: _Optional[int] = ..., unsettled: _Optional[int] = ...) -> None: ...

class StartReplayRequest(_message.Message):
    __slots__ = ("name", "definition", "start_position", "end_position")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    START_POSITION_FIELD_NUMBER: _ClassVar[int]
    END_POSITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    definition: ReplayDefinition
    start_position: str
    end_position: str
    def __init__(self, name: _Optional[str] = ..., definition: _Optional[_Union[ReplayDefinition, _Mapping]] = ..., start_position: _Optional[str] = ..., end_position: _Optional[str] = ...) -> None: ...

class StartReplayResponse(_message.Message):
    __slots__ = ("replay", "warnings")
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    replay: NamedReplay
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, replay: _Optional[_Union[NamedReplay, _Mapping]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class GetReplayRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetReplayResponse(_message.Message):
    __slots__ = ("replay",)
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    replay: NamedReplay
    def __init__(self, replay: _Optional[_Union[NamedReplay, _Mapping]] = ...) -> None: ...

class ListReplaysRequest(_message.Message):
    __slots__ = ("after", "group")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    after: str
    group: str
    def __init__(self, after: _Optional[str] = ..., group: _Optional[str] = ...) -> None: ...

class ListReplaysResponse(_message.Message):
    __slots__ = ("replays", "next")
    REPLAYS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    replays: _containers.RepeatedCompositeFieldContainer[NamedReplay]
    next: str
    def __init__(self, replays: _Optional[_Iterable[_Union[NamedReplay, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class PauseReplayRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class PauseReplayResponse(_message.Message):
    __slots__ = ("replay",)
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    replay: NamedReplay
    def __init__(self, replay: _Optional[_Union[NamedReplay, _Mapping]] = ...) -> None: ...

class ResumeReplayRequest(_message.Message):
    __slots__ = ("name", "rate")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    name: str
    rate: float
    def __init__(self, name: _Optional[str] = ..., rate: _Optional[float] = ...) -> None: ...

class ResumeReplayResponse(_message.Message):
    __slots__ = ("replay",)
    REPLAY_FIELD_NUMBER: _ClassVar[int]
    replay: NamedReplay
    def __init__(self, replay: _Optional[_Union[NamedReplay, _Mapping]] = ...) -> None: ...

class CancelReplayRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class CancelReplayResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
