from holdfast.v1 import groups_pb2 as _groups_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class OutboxReport(_message.Message):
    __slots__ = ("table", "topic", "rows", "time_us", "age_seconds", "database")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    table: str
    topic: str
    rows: int
    time_us: int
    age_seconds: float
    database: str
    def __init__(self, table: _Optional[str] = ..., topic: _Optional[str] = ..., rows: _Optional[int] = ..., time_us: _Optional[int] = ..., age_seconds: _Optional[float] = ..., database: _Optional[str] = ...) -> None: ...

class ReportOutboxRequest(_message.Message):
    __slots__ = ("table", "topic", "rows", "age_seconds", "database", "lines")
    TABLE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    AGE_SECONDS_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    LINES_FIELD_NUMBER: _ClassVar[int]
    table: str
    topic: str
    rows: int
    age_seconds: float
    database: str
    lines: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, table: _Optional[str] = ..., topic: _Optional[str] = ..., rows: _Optional[int] = ..., age_seconds: _Optional[float] = ..., database: _Optional[str] = ..., lines: _Optional[_Iterable[str]] = ...) -> None: ...

class ReportOutboxResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReportBackupRequest(_message.Message):
    __slots__ = ("index",)
    INDEX_FIELD_NUMBER: _ClassVar[int]
    index: int
    def __init__(self, index: _Optional[int] = ...) -> None: ...

class ReportBackupResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetActivityRequest(_message.Message):
    __slots__ = ("after_us", "group")
    AFTER_US_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    after_us: int
    group: str
    def __init__(self, after_us: _Optional[int] = ..., group: _Optional[str] = ...) -> None: ...

class GetActivityResponse(_message.Message):
    __slots__ = ("node_id", "samples", "elections", "certificate_expires_us", "outboxes", "limits", "readings", "refused_publishes", "group_samples")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    ELECTIONS_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRES_US_FIELD_NUMBER: _ClassVar[int]
    OUTBOXES_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    READINGS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_PUBLISHES_FIELD_NUMBER: _ClassVar[int]
    GROUP_SAMPLES_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    samples: _containers.RepeatedCompositeFieldContainer[ActivitySample]
    elections: _containers.RepeatedCompositeFieldContainer[Election]
    certificate_expires_us: int
    outboxes: _containers.RepeatedCompositeFieldContainer[OutboxReport]
    limits: _containers.RepeatedCompositeFieldContainer[LimitUse]
    readings: _containers.RepeatedCompositeFieldContainer[Reading]
    refused_publishes: _containers.RepeatedCompositeFieldContainer[RefusedPublishes]
    group_samples: _containers.RepeatedCompositeFieldContainer[ActivitySample]
    def __init__(self, node_id: _Optional[str] = ..., samples: _Optional[_Iterable[_Union[ActivitySample, _Mapping]]] = ..., elections: _Optional[_Iterable[_Union[Election, _Mapping]]] = ..., certificate_expires_us: _Optional[int] = ..., outboxes: _Optional[_Iterable[_Union[OutboxReport, _Mapping]]] = ..., limits: _Optional[_Iterable[_Union[LimitUse, _Mapping]]] = ..., readings: _Optional[_Iterable[_Union[Reading, _Mapping]]] = ..., refused_publishes: _Optional[_Iterable[_Union[RefusedPublishes, _Mapping]]] = ..., group_samples: _Optional[_Iterable[_Union[ActivitySample, _Mapping]]] = ...) -> None: ...

class RefusedPublishes(_message.Message):
    __slots__ = ("reason", "topic", "identity", "count")
    REASON_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    reason: str
    topic: str
    identity: str
    count: int
    def __init__(self, reason: _Optional[str] = ..., topic: _Optional[str] = ..., identity: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class Reading(_message.Message):
    __slots__ = ("name", "subject", "value", "database")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    DATABASE_FIELD_NUMBER: _ClassVar[int]
    name: str
    subject: str
    value: float
    database: str
    def __init__(self, name: _Optional[str] = ..., subject: _Optional[str] = ..., value: _Optional[float] = ..., database: _Optional[str] = ...) -> None: ...

class LimitUse(_message.Message):
    __slots__ = ("name", "used", "maximum", "remedy")
    NAME_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    MAXIMUM_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    name: str
    used: int
    maximum: int
    remedy: str
    def __init__(self, name: _Optional[str] = ..., used: _Optional[int] = ..., maximum: _Optional[int] = ..., remedy: _Optional[str] = ...) -> None: ...

class ActivitySample(_message.Message):
    __slots__ = ("time_us", "appended_per_second", "settled_per_second", "commit_median_seconds", "commit_p99_seconds", "lag", "data_bytes")
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    APPENDED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    SETTLED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    COMMIT_MEDIAN_SECONDS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_P99_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    DATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    time_us: int
    appended_per_second: float
    settled_per_second: float
    commit_median_seconds: float
    commit_p99_seconds: float
    lag: int
    data_bytes: int
    def __init__(self, time_us: _Optional[int] = ..., appended_per_second: _Optional[float] = ..., settled_per_second: _Optional[float] = ..., commit_median_seconds: _Optional[float] = ..., commit_p99_seconds: _Optional[float] = ..., lag: _Optional[int] = ..., data_bytes: _Optional[int] = ...) -> None: ...

class Election(_message.Message):
    __slots__ = ("term", "leader_id", "time_us")
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    term: int
    leader_id: str
    time_us: int
    def __init__(self, term: _Optional[int] = ..., leader_id: _Optional[str] = ..., time_us: _Optional[int] = ...) -> None: ...

class GetSummaryRequest(_message.Message):
    __slots__ = ("contains", "topic", "failures_only", "skip", "limit")
    CONTAINS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    FAILURES_ONLY_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    contains: str
    topic: str
    failures_only: bool
    skip: int
    limit: int
    def __init__(self, contains: _Optional[str] = ..., topic: _Optional[str] = ..., failures_only: _Optional[bool] = ..., skip: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class GetSummaryResponse(_message.Message):
    __slots__ = ("as_of_us", "topics", "groups", "topic_count", "group_count", "route_rates", "failing_filters", "recent_losses", "near_pauses", "retention_risks")
    class RouteRatesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    class FailingFiltersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class RecentLossesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class NearPausesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    AS_OF_US_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    TOPIC_COUNT_FIELD_NUMBER: _ClassVar[int]
    GROUP_COUNT_FIELD_NUMBER: _ClassVar[int]
    ROUTE_RATES_FIELD_NUMBER: _ClassVar[int]
    FAILING_FILTERS_FIELD_NUMBER: _ClassVar[int]
    RECENT_LOSSES_FIELD_NUMBER: _ClassVar[int]
    NEAR_PAUSES_FIELD_NUMBER: _ClassVar[int]
    RETENTION_RISKS_FIELD_NUMBER: _ClassVar[int]
    as_of_us: int
    topics: _containers.RepeatedCompositeFieldContainer[TopicSummary]
    groups: _containers.RepeatedCompositeFieldContainer[GroupSummary]
    topic_count: int
    group_count: int
    route_rates: _containers.ScalarMap[str, float]
    failing_filters: _containers.ScalarMap[str, str]
    recent_losses: _containers.ScalarMap[str, str]
    near_pauses: _containers.ScalarMap[str, str]
    retention_risks: _containers.RepeatedCompositeFieldContainer[RetentionRisk]
    def __init__(self, as_of_us: _Optional[int] = ..., topics: _Optional[_Iterable[_Union[TopicSummary, _Mapping]]] = ..., groups: _Optional[_Iterable[_Union[GroupSummary, _Mapping]]] = ..., topic_count: _Optional[int] = ..., group_count: _Optional[int] = ..., route_rates: _Optional[_Mapping[str, float]] = ..., failing_filters: _Optional[_Mapping[str, str]] = ..., recent_losses: _Optional[_Mapping[str, str]] = ..., near_pauses: _Optional[_Mapping[str, str]] = ..., retention_risks: _Optional[_Iterable[_Union[RetentionRisk, _Mapping]]] = ...) -> None: ...

class RetentionRisk(_message.Message):
    __slots__ = ("kind", "name", "owner", "topic", "share")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    SHARE_FIELD_NUMBER: _ClassVar[int]
    kind: str
    name: str
    owner: str
    topic: str
    share: float
    def __init__(self, kind: _Optional[str] = ..., name: _Optional[str] = ..., owner: _Optional[str] = ..., topic: _Optional[str] = ..., share: _Optional[float] = ...) -> None: ...

class TopicSummary(_message.Message):
    __slots__ = ("name", "partitions", "records", "bytes", "appended_per_second", "dead_letters")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    APPENDED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    partitions: int
    records: int
    bytes: int
    appended_per_second: float
    dead_letters: int
    def __init__(self, name: _Optional[str] = ..., partitions: _Optional[int] = ..., records: _Optional[int] = ..., bytes: _Optional[int] = ..., appended_per_second: _Optional[float] = ..., dead_letters: _Optional[int] = ...) -> None: ...

class GroupSummary(_message.Message):
    __slots__ = ("name", "topics", "members", "lag", "lag_seconds", "retrying", "parked", "settled_per_second", "dead_letter_topic", "paused_at_us")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    LAG_SECONDS_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    PARKED_FIELD_NUMBER: _ClassVar[int]
    SETTLED_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_TOPIC_FIELD_NUMBER: _ClassVar[int]
    PAUSED_AT_US_FIELD_NUMBER: _ClassVar[int]
    name: str
    topics: _containers.RepeatedScalarFieldContainer[str]
    members: int
    lag: int
    lag_seconds: float
    retrying: int
    parked: int
    settled_per_second: float
    dead_letter_topic: str
    paused_at_us: int
    def __init__(self, name: _Optional[str] = ..., topics: _Optional[_Iterable[str]] = ..., members: _Optional[int] = ..., lag: _Optional[int] = ..., lag_seconds: _Optional[float] = ..., retrying: _Optional[int] = ..., parked: _Optional[int] = ..., settled_per_second: _Optional[float] = ..., dead_letter_topic: _Optional[str] = ..., paused_at_us: _Optional[int] = ...) -> None: ...

class ListStuckRecordsRequest(_message.Message):
    __slots__ = ("group", "limit", "held_ms")
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    HELD_MS_FIELD_NUMBER: _ClassVar[int]
    group: str
    limit: int
    held_ms: int
    def __init__(self, group: _Optional[str] = ..., limit: _Optional[int] = ..., held_ms: _Optional[int] = ...) -> None: ...

class ListStuckRecordsResponse(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[StuckRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[StuckRecord, _Mapping]]] = ...) -> None: ...

class StuckRecord(_message.Message):
    __slots__ = ("place", "key", "since_us", "member", "retry", "held_up", "status")
    PLACE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    SINCE_US_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    HELD_UP_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    place: _groups_pb2.RetryPlace
    key: bytes
    since_us: int
    member: str
    retry: _groups_pb2.Retry
    held_up: int
    status: _groups_pb2.RecordStatus
    def __init__(self, place: _Optional[_Union[_groups_pb2.RetryPlace, _Mapping]] = ..., key: _Optional[bytes] = ..., since_us: _Optional[int] = ..., member: _Optional[str] = ..., retry: _Optional[_Union[_groups_pb2.Retry, _Mapping]] = ..., held_up: _Optional[int] = ..., status: _Optional[_Union[_groups_pb2.RecordStatus, str]] = ...) -> None: ...
