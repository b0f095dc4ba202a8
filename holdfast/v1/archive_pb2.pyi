from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SetArchiveRequest(_message.Message):
    __slots__ = ("location", "take_over", "lost")
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    TAKE_OVER_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    location: str
    take_over: bool
    lost: bool
    def __init__(self, location: _Optional[str] = ..., take_over: _Optional[bool] = ..., lost: _Optional[bool] = ...) -> None: ...

class SetArchiveResponse(_message.Message):
    __slots__ = ("warnings",)
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class GetArchiveStatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ArchiveStatus(_message.Message):
    __slots__ = ("location", "unconfirmed", "problem", "topics", "expired_objects", "inherited_objects", "read_problem", "unknown_objects", "twin", "damaged_objects", "only_deletions_fail", "erase_problem")
    class UnconfirmedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    INHERITED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    READ_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    TWIN_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    ONLY_DELETIONS_FAIL_FIELD_NUMBER: _ClassVar[int]
    ERASE_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    location: str
    unconfirmed: _containers.ScalarMap[str, str]
    problem: str
    topics: _containers.RepeatedCompositeFieldContainer[ArchivedTopic]
    expired_objects: int
    inherited_objects: int
    read_problem: str
    unknown_objects: int
    twin: str
    damaged_objects: int
    only_deletions_fail: bool
    erase_problem: str
    def __init__(self, location: _Optional[str] = ..., unconfirmed: _Optional[_Mapping[str, str]] = ..., problem: _Optional[str] = ..., topics: _Optional[_Iterable[_Union[ArchivedTopic, _Mapping]]] = ..., expired_objects: _Optional[int] = ..., inherited_objects: _Optional[int] = ..., read_problem: _Optional[str] = ..., unknown_objects: _Optional[int] = ..., twin: _Optional[str] = ..., damaged_objects: _Optional[int] = ..., only_deletions_fail: _Optional[bool] = ..., erase_problem: _Optional[str] = ...) -> None: ...

class ArchivedTopic(_message.Message):
    __slots__ = ("name", "archive_after_ms", "records", "stored_bytes", "waiting_records", "waiting_bytes", "waiting_ms", "stays_local", "gaps")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAITING_RECORDS_FIELD_NUMBER: _ClassVar[int]
    WAITING_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAITING_MS_FIELD_NUMBER: _ClassVar[int]
    STAYS_LOCAL_FIELD_NUMBER: _ClassVar[int]
    GAPS_FIELD_NUMBER: _ClassVar[int]
    name: str
    archive_after_ms: int
    records: int
    stored_bytes: int
    waiting_records: int
    waiting_bytes: int
    waiting_ms: int
    stays_local: str
    gaps: _containers.RepeatedCompositeFieldContainer[ArchiveGap]
    def __init__(self, name: _Optional[str] = ..., archive_after_ms: _Optional[int] = ..., records: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., waiting_records: _Optional[int] = ..., waiting_bytes: _Optional[int] = ..., waiting_ms: _Optional[int] = ..., stays_local: _Optional[str] = ..., gaps: _Optional[_Iterable[_Union[ArchiveGap, _Mapping]]] = ...) -> None: ...

class ListUnknownObjectsRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: str
    def __init__(self, after: _Optional[str] = ...) -> None: ...

class ListUnknownObjectsResponse(_message.Message):
    __slots__ = ("names", "more")
    NAMES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    more: bool
    def __init__(self, names: _Optional[_Iterable[str]] = ..., more: _Optional[bool] = ...) -> None: ...

class DeleteUnknownObjectsRequest(_message.Message):
    __slots__ = ("names",)
    NAMES_FIELD_NUMBER: _ClassVar[int]
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, names: _Optional[_Iterable[str]] = ...) -> None: ...

class DeleteUnknownObjectsResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class VerifyArchiveRequest(_message.Message):
    __slots__ = ("topic", "partition", "offset", "without_marker")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_MARKER_FIELD_NUMBER: _ClassVar[int]
    topic: str
    partition: int
    offset: int
    without_marker: bool
    def __init__(self, topic: _Optional[str] = ..., partition: _Optional[int] = ..., offset: _Optional[int] = ..., without_marker: _Optional[bool] = ...) -> None: ...

class VerifyArchiveResponse(_message.Message):
    __slots__ = ("done", "partition", "offset", "records", "stored_bytes", "damage", "damaged_objects", "marker_missing")
    class DamagedObjectsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    DONE_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    DAMAGE_FIELD_NUMBER: _ClassVar[int]
    DAMAGED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    MARKER_MISSING_FIELD_NUMBER: _ClassVar[int]
    done: bool
    partition: int
    offset: int
    records: int
    stored_bytes: int
    damage: _containers.RepeatedCompositeFieldContainer[ArchiveDamage]
    damaged_objects: _containers.ScalarMap[int, str]
    marker_missing: bool
    def __init__(self, done: _Optional[bool] = ..., partition: _Optional[int] = ..., offset: _Optional[int] = ..., records: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., damage: _Optional[_Iterable[_Union[ArchiveDamage, _Mapping]]] = ..., damaged_objects: _Optional[_Mapping[int, str]] = ..., marker_missing: _Optional[bool] = ...) -> None: ...

class RepairObjectRequest(_message.Message):
    __slots__ = ("object_number", "data")
    OBJECT_NUMBER_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    object_number: int
    data: bytes
    def __init__(self, object_number: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class RepairObjectResponse(_message.Message):
    __slots__ = ("mismatch",)
    MISMATCH_FIELD_NUMBER: _ClassVar[int]
    mismatch: bool
    def __init__(self, mismatch: _Optional[bool] = ...) -> None: ...

class ForgetRecordsRequest(_message.Message):
    __slots__ = ("topic", "object_number", "ranges")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    OBJECT_NUMBER_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    topic: str
    object_number: int
    ranges: _containers.RepeatedCompositeFieldContainer[ArchiveDamage]
    def __init__(self, topic: _Optional[str] = ..., object_number: _Optional[int] = ..., ranges: _Optional[_Iterable[_Union[ArchiveDamage, _Mapping]]] = ...) -> None: ...

class ForgetRecordsResponse(_message.Message):
    __slots__ = ("gaps",)
    GAPS_FIELD_NUMBER: _ClassVar[int]
    gaps: _containers.RepeatedCompositeFieldContainer[ArchiveGap]
    def __init__(self, gaps: _Optional[_Iterable[_Union[ArchiveGap, _Mapping]]] = ...) -> None: ...

class ArchiveGap(_message.Message):
    __slots__ = ("partition", "start_offset", "end_offset", "time_us")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    partition: int
    start_offset: int
    end_offset: int
    time_us: int
    def __init__(self, partition: _Optional[int] = ..., start_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., time_us: _Optional[int] = ...) -> None: ...

class ArchiveDamage(_message.Message):
    __slots__ = ("partition", "start_offset", "end_offset", "object_name", "problem")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    OBJECT_NAME_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    partition: int
    start_offset: int
    end_offset: int
    object_name: str
    problem: str
    def __init__(self, partition: _Optional[int] = ..., start_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., object_name: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...
