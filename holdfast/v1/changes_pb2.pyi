from holdfast.v1 import access_pb2 as _access_pb2
from holdfast.v1 import bus_pb2 as _bus_pb2
from holdfast.v1 import quotas_pb2 as _quotas_pb2
from holdfast.v1 import routes_pb2 as _routes_pb2
from holdfast.v1 import timers_pb2 as _timers_pb2
from holdfast.v1 import topics_pb2 as _topics_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ListChangesRequest(_message.Message):
    __slots__ = ("name", "limit", "page")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAGE_FIELD_NUMBER: _ClassVar[int]
    name: str
    limit: int
    page: bytes
    def __init__(self, name: _Optional[str] = ..., limit: _Optional[int] = ..., page: _Optional[bytes] = ...) -> None: ...

class ListChangesResponse(_message.Message):
    __slots__ = ("changes", "next_page")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    next_page: bytes
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ..., next_page: _Optional[bytes] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ("time_us", "record", "offset", "address", "before", "after", "withheld_changes", "cursor")
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_CHANGES_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    time_us: int
    record: bytes
    offset: int
    address: str
    before: ChangedState
    after: ChangedState
    withheld_changes: _containers.RepeatedScalarFieldContainer[str]
    cursor: bytes
    def __init__(self, time_us: _Optional[int] = ..., record: _Optional[bytes] = ..., offset: _Optional[int] = ..., address: _Optional[str] = ..., before: _Optional[_Union[ChangedState, _Mapping]] = ..., after: _Optional[_Union[ChangedState, _Mapping]] = ..., withheld_changes: _Optional[_Iterable[str]] = ..., cursor: _Optional[bytes] = ...) -> None: ...

class ChangedState(_message.Message):
    __slots__ = ("topic", "group", "route", "schedule", "quota", "grants", "position", "partitions", "cut", "paused", "rate", "schema_version", "withheld", "too_large", "later_grants", "undo_id")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    ROUTE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    QUOTA_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    CUT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    TOO_LARGE_FIELD_NUMBER: _ClassVar[int]
    LATER_GRANTS_FIELD_NUMBER: _ClassVar[int]
    UNDO_ID_FIELD_NUMBER: _ClassVar[int]
    topic: _topics_pb2.Topic
    group: _bus_pb2.GroupDefinition
    route: _routes_pb2.RouteDefinition
    schedule: _timers_pb2.Schedule
    quota: _quotas_pb2.Quota
    grants: _containers.RepeatedCompositeFieldContainer[_access_pb2.Grant]
    position: str
    partitions: _containers.RepeatedScalarFieldContainer[int]
    cut: _bus_pb2.Cut
    paused: bool
    rate: float
    schema_version: int
    withheld: _containers.RepeatedScalarFieldContainer[str]
    too_large: _containers.RepeatedScalarFieldContainer[str]
    later_grants: _containers.RepeatedCompositeFieldContainer[_access_pb2.Grant]
    undo_id: int
    def __init__(self, topic: _Optional[_Union[_topics_pb2.Topic, _Mapping]] = ..., group: _Optional[_Union[_bus_pb2.GroupDefinition, _Mapping]] = ..., route: _Optional[_Union[_routes_pb2.RouteDefinition, _Mapping]] = ..., schedule: _Optional[_Union[_timers_pb2.Schedule, _Mapping]] = ..., quota: _Optional[_Union[_quotas_pb2.Quota, _Mapping]] = ..., grants: _Optional[_Iterable[_Union[_access_pb2.Grant, _Mapping]]] = ..., position: _Optional[str] = ..., partitions: _Optional[_Iterable[int]] = ..., cut: _Optional[_Union[_bus_pb2.Cut, _Mapping]] = ..., paused: _Optional[bool] = ..., rate: _Optional[float] = ..., schema_version: _Optional[int] = ..., withheld: _Optional[_Iterable[str]] = ..., too_large: _Optional[_Iterable[str]] = ..., later_grants: _Optional[_Iterable[_Union[_access_pb2.Grant, _Mapping]]] = ..., undo_id: _Optional[int] = ...) -> None: ...
