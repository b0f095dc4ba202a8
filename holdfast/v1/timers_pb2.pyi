from holdfast.v1 import bus_pb2 as _bus_pb2
from holdfast.v1 import records_pb2 as _records_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MissedTicks(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MISSED_TICKS_UNSPECIFIED: _ClassVar[MissedTicks]
    MISSED_TICKS_ONCE: _ClassVar[MissedTicks]
    MISSED_TICKS_ALL: _ClassVar[MissedTicks]
    MISSED_TICKS_SKIP: _ClassVar[MissedTicks]
MISSED_TICKS_UNSPECIFIED: MissedTicks
MISSED_TICKS_ONCE: MissedTicks
MISSED_TICKS_ALL: MissedTicks
MISSED_TICKS_SKIP: MissedTicks

class ListDelayedRequest(_message.Message):
    __slots__ = ("topic", "limit", "page", "name", "key")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    topic: str
    limit: int
    page: bytes
    name: str
    key: bytes
    def __init__(self, topic: _Optional[str] = ..., limit: _Optional[int] = ..., page: _Optional[bytes] = ..., name: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class ListDelayedResponse(_message.Message):
    __slots__ = ("records", "next_page")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[DelayedRecord]
    next_page: bytes
    def __init__(self, records: _Optional[_Iterable[_Union[DelayedRecord, _Mapping]]] = ..., next_page: _Optional[bytes] = ...) -> None: ...

class DelayedRecord(_message.Message):
    __slots__ = ("name", "due_at_us", "record", "cursor")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_US_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    name: str
    due_at_us: int
    record: _records_pb2.Record
    cursor: bytes
    def __init__(self, name: _Optional[str] = ..., due_at_us: _Optional[int] = ..., record: _Optional[_Union[_records_pb2.Record, _Mapping]] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class Schedule(_message.Message):
    __slots__ = ("name", "topic", "record", "cron", "timezone", "every_us", "missed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    EVERY_US_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    name: str
    topic: str
    record: _records_pb2.Record
    cron: str
    timezone: str
    every_us: int
    missed: MissedTicks
    def __init__(self, name: _Optional[str] = ..., topic: _Optional[str] = ..., record: _Optional[_Union[_records_pb2.Record, _Mapping]] = ..., cron: _Optional[str] = ..., timezone: _Optional[str] = ..., every_us: _Optional[int] = ..., missed: _Optional[_Union[MissedTicks, str]] = ...) -> None: ...

class ScheduleInfo(_message.Message):
    __slots__ = ("schedule", "defined_by", "next_at_us", "last_at_us", "paused", "next_ticks_us")
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    DEFINED_BY_FIELD_NUMBER: _ClassVar[int]
    NEXT_AT_US_FIELD_NUMBER: _ClassVar[int]
    LAST_AT_US_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    NEXT_TICKS_US_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    defined_by: str
    next_at_us: int
    last_at_us: int
    paused: bool
    next_ticks_us: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ..., defined_by: _Optional[str] = ..., next_at_us: _Optional[int] = ..., last_at_us: _Optional[int] = ..., paused: _Optional[bool] = ..., next_ticks_us: _Optional[_Iterable[int]] = ...) -> None: ...

class SetScheduleRequest(_message.Message):
    __slots__ = ("schedule",)
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    schedule: Schedule
    def __init__(self, schedule: _Optional[_Union[Schedule, _Mapping]] = ...) -> None: ...

class GetScheduleRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListSchedulesRequest(_message.Message):
    __slots__ = ("page",)
    PAGE_FIELD_NUMBER: _ClassVar[int]
    page: str
    def __init__(self, page: _Optional[str] = ...) -> None: ...

class ListSchedulesResponse(_message.Message):
    __slots__ = ("schedules", "next_page")
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_FIELD_NUMBER: _ClassVar[int]
    schedules: _containers.RepeatedCompositeFieldContainer[ScheduleInfo]
    next_page: str
    def __init__(self, schedules: _Optional[_Iterable[_Union[ScheduleInfo, _Mapping]]] = ..., next_page: _Optional[str] = ...) -> None: ...

class DeleteScheduleRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteScheduleResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PauseScheduleRequest(_message.Message):
    __slots__ = ("name", "paused")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    name: str
    paused: bool
    def __init__(self, name: _Optional[str] = ..., paused: _Optional[bool] = ...) -> None: ...

class RunScheduleRequest(_message.Message):
    __slots__ = ("name", "transaction_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    transaction_id: bytes
    def __init__(self, name: _Optional[str] = ..., transaction_id: _Optional[bytes] = ...) -> None: ...

class RunScheduleResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
