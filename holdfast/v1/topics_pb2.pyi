from holdfast.v1 import records_pb2 as _records_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BacklogState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    BACKLOG_STATE_UNSPECIFIED: _ClassVar[BacklogState]
    BACKLOG_STATE_LIMITS: _ClassVar[BacklogState]
    BACKLOG_STATE_NO_GROUP: _ClassVar[BacklogState]
    BACKLOG_STATE_NOT_READ: _ClassVar[BacklogState]
    BACKLOG_STATE_NO_MEMBERS: _ClassVar[BacklogState]
BACKLOG_STATE_UNSPECIFIED: BacklogState
BACKLOG_STATE_LIMITS: BacklogState
BACKLOG_STATE_NO_GROUP: BacklogState
BACKLOG_STATE_NOT_READ: BacklogState
BACKLOG_STATE_NO_MEMBERS: BacklogState

class Topic(_message.Message):
    __slots__ = ("name", "id", "partitions", "limits", "created_at_us", "partition_info", "backlogs")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_US_FIELD_NUMBER: _ClassVar[int]
    PARTITION_INFO_FIELD_NUMBER: _ClassVar[int]
    BACKLOGS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    partitions: int
    limits: TopicLimits
    created_at_us: int
    partition_info: _containers.RepeatedCompositeFieldContainer[PartitionInfo]
    backlogs: _containers.RepeatedCompositeFieldContainer[GroupBacklog]
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., partitions: _Optional[int] = ..., limits: _Optional[_Union[TopicLimits, _Mapping]] = ..., created_at_us: _Optional[int] = ..., partition_info: _Optional[_Iterable[_Union[PartitionInfo, _Mapping]]] = ..., backlogs: _Optional[_Iterable[_Union[GroupBacklog, _Mapping]]] = ...) -> None: ...

class TopicLimits(_message.Message):
    __slots__ = ("max_record_bytes", "retention_ms", "retention_bytes", "idempotency_ttl_ms", "priority", "backlog", "compact_after_ms", "tombstone_ttl_ms", "archive_after_ms", "protected", "reply_group")
    MAX_RECORD_BYTES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_MS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_BYTES_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    BACKLOG_FIELD_NUMBER: _ClassVar[int]
    COMPACT_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    TOMBSTONE_TTL_MS_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    PROTECTED_FIELD_NUMBER: _ClassVar[int]
    REPLY_GROUP_FIELD_NUMBER: _ClassVar[int]
    max_record_bytes: int
    retention_ms: int
    retention_bytes: int
    idempotency_ttl_ms: int
    priority: _records_pb2.Priority
    backlog: _containers.RepeatedCompositeFieldContainer[BacklogLimit]
    compact_after_ms: int
    tombstone_ttl_ms: int
    archive_after_ms: int
    protected: bool
    reply_group: str
    def __init__(self, max_record_bytes: _Optional[int] = ..., retention_ms: _Optional[int] = ..., retention_bytes: _Optional[int] = ..., idempotency_ttl_ms: _Optional[int] = ..., priority: _Optional[_Union[_records_pb2.Priority, str]] = ..., backlog: _Optional[_Iterable[_Union[BacklogLimit, _Mapping]]] = ..., compact_after_ms: _Optional[int] = ..., tombstone_ttl_ms: _Optional[int] = ..., archive_after_ms: _Optional[int] = ..., protected: _Optional[bool] = ..., reply_group: _Optional[str] = ...) -> None: ...

class BacklogLimit(_message.Message):
    __slots__ = ("group", "max_records", "max_lag_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MAX_RECORDS_FIELD_NUMBER: _ClassVar[int]
    MAX_LAG_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    max_records: int
    max_lag_ms: int
    def __init__(self, group: _Optional[str] = ..., max_records: _Optional[int] = ..., max_lag_ms: _Optional[int] = ...) -> None: ...

class GroupBacklog(_message.Message):
    __slots__ = ("group", "state", "records", "lag_ms", "used")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    group: str
    state: BacklogState
    records: int
    lag_ms: int
    used: float
    def __init__(self, group: _Optional[str] = ..., state: _Optional[_Union[BacklogState, str]] = ..., records: _Optional[int] = ..., lag_ms: _Optional[int] = ..., used: _Optional[float] = ...) -> None: ...

class PartitionInfo(_message.Message):
    __slots__ = ("partition", "start_offset", "end_offset", "bytes", "removed_records")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    REMOVED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    partition: int
    start_offset: int
    end_offset: int
    bytes: int
    removed_records: int
    def __init__(self, partition: _Optional[int] = ..., start_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., bytes: _Optional[int] = ..., removed_records: _Optional[int] = ...) -> None: ...

class CreateTopicRequest(_message.Message):
    __slots__ = ("name", "partitions", "limits", "if_not_exists", "refuse_idempotency_keys")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    IF_NOT_EXISTS_FIELD_NUMBER: _ClassVar[int]
    REFUSE_IDEMPOTENCY_KEYS_FIELD_NUMBER: _ClassVar[int]
    name: str
    partitions: int
    limits: TopicLimits
    if_not_exists: bool
    refuse_idempotency_keys: bool
    def __init__(self, name: _Optional[str] = ..., partitions: _Optional[int] = ..., limits: _Optional[_Union[TopicLimits, _Mapping]] = ..., if_not_exists: _Optional[bool] = ..., refuse_idempotency_keys: _Optional[bool] = ...) -> None: ...

class GetTopicRequest(_message.Message):
    __slots__ = ("name", "to_publish")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TO_PUBLISH_FIELD_NUMBER: _ClassVar[int]
    name: str
    to_publish: bool
    def __init__(self, name: _Optional[str] = ..., to_publish: _Optional[bool] = ...) -> None: ...

class ListTopicsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTopicsResponse(_message.Message):
    __slots__ = ("topics",)
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedCompositeFieldContainer[Topic]
    def __init__(self, topics: _Optional[_Iterable[_Union[Topic, _Mapping]]] = ...) -> None: ...

class UpdateTopicRequest(_message.Message):
    __slots__ = ("name", "limits", "partitions", "unchanged")
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    UNCHANGED_FIELD_NUMBER: _ClassVar[int]
    name: str
    limits: TopicLimits
    partitions: int
    unchanged: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., limits: _Optional[_Union[TopicLimits, _Mapping]] = ..., partitions: _Optional[int] = ..., unchanged: _Optional[_Iterable[str]] = ...) -> None: ...

class DeleteTopicRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteTopicResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CompactTopicRequest(_message.Message):
    __slots__ = ("name", "pass_id")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PASS_ID_FIELD_NUMBER: _ClassVar[int]
    name: str
    pass_id: bytes
    def __init__(self, name: _Optional[str] = ..., pass_id: _Optional[bytes] = ...) -> None: ...

class CompactTopicResponse(_message.Message):
    __slots__ = ("done", "term", "removed_records", "keyless_records", "offsets_done", "offsets_total")
    DONE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    REMOVED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    KEYLESS_RECORDS_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_DONE_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_TOTAL_FIELD_NUMBER: _ClassVar[int]
    done: bool
    term: int
    removed_records: int
    keyless_records: int
    offsets_done: int
    offsets_total: int
    def __init__(self, done: _Optional[bool] = ..., term: _Optional[int] = ..., removed_records: _Optional[int] = ..., keyless_records: _Optional[int] = ..., offsets_done: _Optional[int] = ..., offsets_total: _Optional[int] = ...) -> None: ...
