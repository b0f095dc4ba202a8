from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_FOLLOWER: _ClassVar[Role]
    ROLE_CANDIDATE: _ClassVar[Role]
    ROLE_LEADER: _ClassVar[Role]
ROLE_UNSPECIFIED: Role
ROLE_FOLLOWER: Role
ROLE_CANDIDATE: Role
ROLE_LEADER: Role

class GetStatusRequest(_message.Message):
    __slots__ = ("wait_ms", "after_term")
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    AFTER_TERM_FIELD_NUMBER: _ClassVar[int]
    wait_ms: int
    after_term: int
    def __init__(self, wait_ms: _Optional[int] = ..., after_term: _Optional[int] = ...) -> None: ...

class ClusterStatus(_message.Message):
    __slots__ = ("cluster_id", "node_id", "version", "role", "leader_id", "leader_address", "term", "commit_index", "applied_index", "first_log_index", "last_log_index", "members", "uptime_seconds", "data_bytes", "quota_bytes", "accepting_writes", "joining", "level", "highest_level", "level_blockers", "level_rises_at_us", "configuration_index", "history", "directory", "other_histories", "waits_for_founding", "removed", "zone", "needs_vacuum", "site", "active_site", "parent_histories", "fence", "unfenced", "refused_copies", "flush_seconds", "hints_off", "hints_unsupported", "state_difference", "diverged")
    class RefusedCopiesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    LEADER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    FIRST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_SECONDS_FIELD_NUMBER: _ClassVar[int]
    DATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    ACCEPTING_WRITES_FIELD_NUMBER: _ClassVar[int]
    JOINING_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_LEVEL_FIELD_NUMBER: _ClassVar[int]
    LEVEL_BLOCKERS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_RISES_AT_US_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    OTHER_HISTORIES_FIELD_NUMBER: _ClassVar[int]
    WAITS_FOR_FOUNDING_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    NEEDS_VACUUM_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_SITE_FIELD_NUMBER: _ClassVar[int]
    PARENT_HISTORIES_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    UNFENCED_FIELD_NUMBER: _ClassVar[int]
    REFUSED_COPIES_FIELD_NUMBER: _ClassVar[int]
    FLUSH_SECONDS_FIELD_NUMBER: _ClassVar[int]
    HINTS_OFF_FIELD_NUMBER: _ClassVar[int]
    HINTS_UNSUPPORTED_FIELD_NUMBER: _ClassVar[int]
    STATE_DIFFERENCE_FIELD_NUMBER: _ClassVar[int]
    DIVERGED_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node_id: str
    version: str
    role: Role
    leader_id: str
    leader_address: str
    term: int
    commit_index: int
    applied_index: int
    first_log_index: int
    last_log_index: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    uptime_seconds: float
    data_bytes: int
    quota_bytes: int
    accepting_writes: bool
    joining: bool
    level: int
    highest_level: int
    level_blockers: _containers.RepeatedCompositeFieldContainer[LevelBlocker]
    level_rises_at_us: int
    configuration_index: int
    history: bytes
    directory: bytes
    other_histories: _containers.RepeatedScalarFieldContainer[str]
    waits_for_founding: bool
    removed: _containers.RepeatedScalarFieldContainer[str]
    zone: str
    needs_vacuum: bool
    site: str
    active_site: str
    parent_histories: _containers.RepeatedScalarFieldContainer[bytes]
    fence: str
    unfenced: _containers.RepeatedScalarFieldContainer[str]
    refused_copies: _containers.ScalarMap[str, str]
    flush_seconds: float
    hints_off: str
    hints_unsupported: bool
    state_difference: str
    diverged: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., version: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., leader_id: _Optional[str] = ..., leader_address: _Optional[str] = ..., term: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., first_log_index: _Optional[int] = ..., last_log_index: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ..., uptime_seconds: _Optional[float] = ..., data_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., accepting_writes: _Optional[bool] = ..., joining: _Optional[bool] = ..., level: _Optional[int] = ..., highest_level: _Optional[int] = ..., level_blockers: _Optional[_Iterable[_Union[LevelBlocker, _Mapping]]] = ..., level_rises_at_us: _Optional[int] = ..., configuration_index: _Optional[int] = ..., history: _Optional[bytes] = ..., directory: _Optional[bytes] = ..., other_histories: _Optional[_Iterable[str]] = ..., waits_for_founding: _Optional[bool] = ..., removed: _Optional[_Iterable[str]] = ..., zone: _Optional[str] = ..., needs_vacuum: _Optional[bool] = ..., site: _Optional[str] = ..., active_site: _Optional[str] = ..., parent_histories: _Optional[_Iterable[bytes]] = ..., fence: _Optional[str] = ..., unfenced: _Optional[_Iterable[str]] = ..., refused_copies: _Optional[_Mapping[str, str]] = ..., flush_seconds: _Optional[float] = ..., hints_off: _Optional[str] = ..., hints_unsupported: _Optional[bool] = ..., state_difference: _Optional[str] = ..., diverged: _Optional[_Iterable[str]] = ...) -> None: ...

class LevelBlocker(_message.Message):
    __slots__ = ("node_id", "reason")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    reason: str
    def __init__(self, node_id: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "client_address", "peer_address", "connected", "match_index", "lag_entries", "learner", "replaces", "site", "standby", "standby_lag")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_FIELD_NUMBER: _ClassVar[int]
    MATCH_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LEARNER_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    SITE_FIELD_NUMBER: _ClassVar[int]
    STANDBY_FIELD_NUMBER: _ClassVar[int]
    STANDBY_LAG_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    client_address: str
    peer_address: str
    connected: bool
    match_index: int
    lag_entries: int
    learner: bool
    replaces: str
    site: str
    standby: bool
    standby_lag: StandbyLag
    def __init__(self, node_id: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., connected: _Optional[bool] = ..., match_index: _Optional[int] = ..., lag_entries: _Optional[int] = ..., learner: _Optional[bool] = ..., replaces: _Optional[str] = ..., site: _Optional[str] = ..., standby: _Optional[bool] = ..., standby_lag: _Optional[_Union[StandbyLag, _Mapping]] = ...) -> None: ...

class StandbyLag(_message.Message):
    __slots__ = ("seconds", "bytes", "is_minimum")
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_MINIMUM_FIELD_NUMBER: _ClassVar[int]
    seconds: float
    bytes: int
    is_minimum: bool
    def __init__(self, seconds: _Optional[float] = ..., bytes: _Optional[int] = ..., is_minimum: _Optional[bool] = ...) -> None: ...

class FoundClusterRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AddBrokersRequest(_message.Message):
    __slots__ = ("brokers",)
    BROKERS_FIELD_NUMBER: _ClassVar[int]
    brokers: _containers.RepeatedCompositeFieldContainer[NewBroker]
    def __init__(self, brokers: _Optional[_Iterable[_Union[NewBroker, _Mapping]]] = ...) -> None: ...

class NewBroker(_message.Message):
    __slots__ = ("node_id", "client_address", "peer_address", "replaces")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    PEER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    client_address: str
    peer_address: str
    replaces: str
    def __init__(self, node_id: _Optional[str] = ..., client_address: _Optional[str] = ..., peer_address: _Optional[str] = ..., replaces: _Optional[str] = ...) -> None: ...

class RemoveBrokerRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    def __init__(self, node_id: _Optional[str] = ...) -> None: ...

class TransferLeadershipRequest(_message.Message):
    __slots__ = ("node_id", "former_leader_id")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    FORMER_LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    former_leader_id: str
    def __init__(self, node_id: _Optional[str] = ..., former_leader_id: _Optional[str] = ...) -> None: ...

class SwitchSiteRequest(_message.Message):
    __slots__ = ("site", "allow_fewer")
    SITE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_FEWER_FIELD_NUMBER: _ClassVar[int]
    site: str
    allow_fewer: bool
    def __init__(self, site: _Optional[str] = ..., allow_fewer: _Optional[bool] = ...) -> None: ...

class RaiseLevelRequest(_message.Message):
    __slots__ = ("without",)
    WITHOUT_FIELD_NUMBER: _ClassVar[int]
    without: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, without: _Optional[_Iterable[str]] = ...) -> None: ...

class RewindClockRequest(_message.Message):
    __slots__ = ("now_us",)
    NOW_US_FIELD_NUMBER: _ClassVar[int]
    now_us: int
    def __init__(self, now_us: _Optional[int] = ...) -> None: ...

class ChangeClusterResponse(_message.Message):
    __slots__ = ("configuration_index", "leader_id", "members")
    CONFIGURATION_INDEX_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    configuration_index: int
    leader_id: str
    members: _containers.RepeatedCompositeFieldContainer[Member]
    def __init__(self, configuration_index: _Optional[int] = ..., leader_id: _Optional[str] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping]]] = ...) -> None: ...

class GetDigestRequest(_message.Message):
    __slots__ = ("topic", "min_applied_index")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    MIN_APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    topic: str
    min_applied_index: int
    def __init__(self, topic: _Optional[str] = ..., min_applied_index: _Optional[int] = ...) -> None: ...

class GetDigestResponse(_message.Message):
    __slots__ = ("node_id", "applied_index", "partitions")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    applied_index: int
    partitions: _containers.RepeatedCompositeFieldContainer[PartitionDigest]
    def __init__(self, node_id: _Optional[str] = ..., applied_index: _Optional[int] = ..., partitions: _Optional[_Iterable[_Union[PartitionDigest, _Mapping]]] = ...) -> None: ...

class PartitionDigest(_message.Message):
    __slots__ = ("topic", "partition", "start_offset", "end_offset", "digest", "digest_before", "rewrite_digest", "rewritten_at")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    START_OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    DIGEST_BEFORE_FIELD_NUMBER: _ClassVar[int]
    REWRITE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    REWRITTEN_AT_FIELD_NUMBER: _ClassVar[int]
    topic: str
    partition: int
    start_offset: int
    end_offset: int
    digest: bytes
    digest_before: bytes
    rewrite_digest: bytes
    rewritten_at: int
    def __init__(self, topic: _Optional[str] = ..., partition: _Optional[int] = ..., start_offset: _Optional[int] = ..., end_offset: _Optional[int] = ..., digest: _Optional[bytes] = ..., digest_before: _Optional[bytes] = ..., rewrite_digest: _Optional[bytes] = ..., rewritten_at: _Optional[int] = ...) -> None: ...

class BackupRequest(_message.Message):
    __slots__ = ("after_index", "copied", "tables", "erasures_after", "objects")
    AFTER_INDEX_FIELD_NUMBER: _ClassVar[int]
    COPIED_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    ERASURES_AFTER_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    after_index: int
    copied: _containers.RepeatedCompositeFieldContainer[LogMark]
    tables: bool
    erasures_after: int
    objects: ObjectNumbers
    def __init__(self, after_index: _Optional[int] = ..., copied: _Optional[_Iterable[_Union[LogMark, _Mapping]]] = ..., tables: _Optional[bool] = ..., erasures_after: _Optional[int] = ..., objects: _Optional[_Union[ObjectNumbers, _Mapping]] = ...) -> None: ...

class ObjectNumbers(_message.Message):
    __slots__ = ("runs",)
    class Run(_message.Message):
        __slots__ = ("first", "last")
        FIRST_FIELD_NUMBER: _ClassVar[int]
        LAST_FIELD_NUMBER: _ClassVar[int]
        first: int
        last: int
        def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ...) -> None: ...
    RUNS_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[ObjectNumbers.Run]
    def __init__(self, runs: _Optional[_Iterable[_Union[ObjectNumbers.Run, _Mapping]]] = ...) -> None: ...

class LogMark(_message.Message):
    __slots__ = ("index", "crc32c")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    CRC32C_FIELD_NUMBER: _ClassVar[int]
    index: int
    crc32c: int
    def __init__(self, index: _Optional[int] = ..., crc32c: _Optional[int] = ...) -> None: ...

class BackupPart(_message.Message):
    __slots__ = ("begin", "log", "tables", "end", "erasure", "object")
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    ERASURE_FIELD_NUMBER: _ClassVar[int]
    OBJECT_FIELD_NUMBER: _ClassVar[int]
    begin: BackupBegin
    log: LogRows
    tables: bytes
    end: BackupEnd
    erasure: BackupErasure
    object: BackupObject
    def __init__(self, begin: _Optional[_Union[BackupBegin, _Mapping]] = ..., log: _Optional[_Union[LogRows, _Mapping]] = ..., tables: _Optional[bytes] = ..., end: _Optional[_Union[BackupEnd, _Mapping]] = ..., erasure: _Optional[_Union[BackupErasure, _Mapping]] = ..., object: _Optional[_Union[BackupObject, _Mapping]] = ...) -> None: ...

class BackupObject(_message.Message):
    __slots__ = ("number", "data", "sha256")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    number: int
    data: bytes
    sha256: bytes
    def __init__(self, number: _Optional[int] = ..., data: _Optional[bytes] = ..., sha256: _Optional[bytes] = ...) -> None: ...

class BackupErasure(_message.Message):
    __slots__ = ("number", "definition")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    number: int
    definition: bytes
    def __init__(self, number: _Optional[int] = ..., definition: _Optional[bytes] = ...) -> None: ...

class BackupBegin(_message.Message):
    __slots__ = ("cluster_id", "node_id", "version", "history", "index")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    node_id: str
    version: str
    history: bytes
    index: int
    def __init__(self, cluster_id: _Optional[str] = ..., node_id: _Optional[str] = ..., version: _Optional[str] = ..., history: _Optional[bytes] = ..., index: _Optional[int] = ...) -> None: ...

class LogRows(_message.Message):
    __slots__ = ("rows",)
    ROWS_FIELD_NUMBER: _ClassVar[int]
    rows: _containers.RepeatedCompositeFieldContainer[LogRow]
    def __init__(self, rows: _Optional[_Iterable[_Union[LogRow, _Mapping]]] = ...) -> None: ...

class LogRow(_message.Message):
    __slots__ = ("index", "row", "time_us")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    ROW_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    index: int
    row: bytes
    time_us: int
    def __init__(self, index: _Optional[int] = ..., row: _Optional[bytes] = ..., time_us: _Optional[int] = ...) -> None: ...

class BackupEnd(_message.Message):
    __slots__ = ("index", "term", "time_us", "tables", "follows", "partitions", "first_erasure", "last_erasure", "objects", "next_object", "removed_records")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    TIME_US_FIELD_NUMBER: _ClassVar[int]
    TABLES_FIELD_NUMBER: _ClassVar[int]
    FOLLOWS_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    FIRST_ERASURE_FIELD_NUMBER: _ClassVar[int]
    LAST_ERASURE_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_OBJECT_FIELD_NUMBER: _ClassVar[int]
    REMOVED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    time_us: int
    tables: bool
    follows: bool
    partitions: _containers.RepeatedCompositeFieldContainer[PartitionDigest]
    first_erasure: int
    last_erasure: int
    objects: ObjectNumbers
    next_object: int
    removed_records: int
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., time_us: _Optional[int] = ..., tables: _Optional[bool] = ..., follows: _Optional[bool] = ..., partitions: _Optional[_Iterable[_Union[PartitionDigest, _Mapping]]] = ..., first_erasure: _Optional[int] = ..., last_erasure: _Optional[int] = ..., objects: _Optional[_Union[ObjectNumbers, _Mapping]] = ..., next_object: _Optional[int] = ..., removed_records: _Optional[int] = ...) -> None: ...
