from holdfast.v1 import bus_pb2 as _bus_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EraseRequest(_message.Message):
    __slots__ = ("topics", "patterns", "keys", "erase_id", "wait_ms", "resume", "kept")
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    patterns: _containers.RepeatedScalarFieldContainer[str]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    erase_id: bytes
    wait_ms: int
    resume: bytes
    kept: KeptCopies
    def __init__(self, topics: _Optional[_Iterable[str]] = ..., patterns: _Optional[_Iterable[str]] = ..., keys: _Optional[_Iterable[bytes]] = ..., erase_id: _Optional[bytes] = ..., wait_ms: _Optional[int] = ..., resume: _Optional[bytes] = ..., kept: _Optional[_Union[KeptCopies, _Mapping]] = ...) -> None: ...

class KeptCopies(_message.Message):
    __slots__ = ("topics",)
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, topics: _Optional[_Iterable[str]] = ...) -> None: ...

class LeftCopies(_message.Message):
    __slots__ = ("topics", "hidden_topics", "advice")
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_TOPICS_FIELD_NUMBER: _ClassVar[int]
    ADVICE_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    hidden_topics: int
    advice: str
    def __init__(self, topics: _Optional[_Iterable[str]] = ..., hidden_topics: _Optional[int] = ..., advice: _Optional[str] = ...) -> None: ...

class EraseResponse(_message.Message):
    __slots__ = ("erase_id", "finished", "records", "delayed", "searched", "total", "topics", "other_topics", "unconfirmed_brokers", "hidden_topics", "resume", "problem", "purged_objects", "warnings", "records_by_topic", "late_copies", "holding_groups", "hidden_groups", "left")
    class RecordsByTopicEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    SEARCHED_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    OTHER_TOPICS_FIELD_NUMBER: _ClassVar[int]
    UNCONFIRMED_BROKERS_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_TOPICS_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    PURGED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    RECORDS_BY_TOPIC_FIELD_NUMBER: _ClassVar[int]
    LATE_COPIES_FIELD_NUMBER: _ClassVar[int]
    HOLDING_GROUPS_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_GROUPS_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    erase_id: bytes
    finished: bool
    records: int
    delayed: int
    searched: int
    total: int
    topics: _containers.RepeatedScalarFieldContainer[str]
    other_topics: _containers.RepeatedScalarFieldContainer[str]
    unconfirmed_brokers: _containers.RepeatedScalarFieldContainer[str]
    hidden_topics: int
    resume: bytes
    problem: str
    purged_objects: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    records_by_topic: _containers.ScalarMap[str, int]
    late_copies: int
    holding_groups: _containers.RepeatedScalarFieldContainer[str]
    hidden_groups: int
    left: LeftCopies
    def __init__(self, erase_id: _Optional[bytes] = ..., finished: _Optional[bool] = ..., records: _Optional[int] = ..., delayed: _Optional[int] = ..., searched: _Optional[int] = ..., total: _Optional[int] = ..., topics: _Optional[_Iterable[str]] = ..., other_topics: _Optional[_Iterable[str]] = ..., unconfirmed_brokers: _Optional[_Iterable[str]] = ..., hidden_topics: _Optional[int] = ..., resume: _Optional[bytes] = ..., problem: _Optional[str] = ..., purged_objects: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., records_by_topic: _Optional[_Mapping[str, int]] = ..., late_copies: _Optional[int] = ..., holding_groups: _Optional[_Iterable[str]] = ..., hidden_groups: _Optional[int] = ..., left: _Optional[_Union[LeftCopies, _Mapping]] = ...) -> None: ...

class Erasure(_message.Message):
    __slots__ = ("erase_id", "topics", "patterns", "key_hashes", "withdrawal", "withdrawal_hash", "letter_topics")
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    KEY_HASHES_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWAL_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWAL_HASH_FIELD_NUMBER: _ClassVar[int]
    LETTER_TOPICS_FIELD_NUMBER: _ClassVar[int]
    erase_id: bytes
    topics: _containers.RepeatedScalarFieldContainer[str]
    patterns: _containers.RepeatedScalarFieldContainer[str]
    key_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    withdrawal: Withdrawal
    withdrawal_hash: bytes
    letter_topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, erase_id: _Optional[bytes] = ..., topics: _Optional[_Iterable[str]] = ..., patterns: _Optional[_Iterable[str]] = ..., key_hashes: _Optional[_Iterable[bytes]] = ..., withdrawal: _Optional[_Union[Withdrawal, _Mapping]] = ..., withdrawal_hash: _Optional[bytes] = ..., letter_topics: _Optional[_Iterable[str]] = ...) -> None: ...

class GetWithdrawalScopeRequest(_message.Message):
    __slots__ = ("topic", "earlier_topics")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    EARLIER_TOPICS_FIELD_NUMBER: _ClassVar[int]
    topic: str
    earlier_topics: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, topic: _Optional[str] = ..., earlier_topics: _Optional[_Iterable[str]] = ...) -> None: ...

class WithdrawalScope(_message.Message):
    __slots__ = ("cut", "topics", "skipped", "hidden_topics", "earlier_copies")
    CUT_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_TOPICS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_COPIES_FIELD_NUMBER: _ClassVar[int]
    cut: _bus_pb2.Cut
    topics: _containers.RepeatedCompositeFieldContainer[CoveredTopic]
    skipped: _containers.RepeatedCompositeFieldContainer[SkippedTopic]
    hidden_topics: int
    earlier_copies: EarlierCopies
    def __init__(self, cut: _Optional[_Union[_bus_pb2.Cut, _Mapping]] = ..., topics: _Optional[_Iterable[_Union[CoveredTopic, _Mapping]]] = ..., skipped: _Optional[_Iterable[_Union[SkippedTopic, _Mapping]]] = ..., hidden_topics: _Optional[int] = ..., earlier_copies: _Optional[_Union[EarlierCopies, _Mapping]] = ...) -> None: ...

class EarlierCopies(_message.Message):
    __slots__ = ("topics", "hidden_topics")
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_TOPICS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    hidden_topics: int
    def __init__(self, topics: _Optional[_Iterable[str]] = ..., hidden_topics: _Optional[int] = ...) -> None: ...

class CoveredTopic(_message.Message):
    __slots__ = ("name", "id", "created_at_us", "sources", "has_dead_letters", "foreign_routes")
    class ForeignRoutesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_US_FIELD_NUMBER: _ClassVar[int]
    SOURCES_FIELD_NUMBER: _ClassVar[int]
    HAS_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    FOREIGN_ROUTES_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    created_at_us: int
    sources: _containers.RepeatedScalarFieldContainer[str]
    has_dead_letters: bool
    foreign_routes: _containers.ScalarMap[str, int]
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., created_at_us: _Optional[int] = ..., sources: _Optional[_Iterable[str]] = ..., has_dead_letters: _Optional[bool] = ..., foreign_routes: _Optional[_Mapping[str, int]] = ...) -> None: ...

class SkippedTopic(_message.Message):
    __slots__ = ("name", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    reason: str
    def __init__(self, name: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class WithdrawRequest(_message.Message):
    __slots__ = ("withdrawal", "erase_id", "wait_ms")
    WITHDRAWAL_FIELD_NUMBER: _ClassVar[int]
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    withdrawal: Withdrawal
    erase_id: bytes
    wait_ms: int
    def __init__(self, withdrawal: _Optional[_Union[Withdrawal, _Mapping]] = ..., erase_id: _Optional[bytes] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class Withdrawal(_message.Message):
    __slots__ = ("cut", "topics", "window_from", "window_to")
    CUT_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    WINDOW_FROM_FIELD_NUMBER: _ClassVar[int]
    WINDOW_TO_FIELD_NUMBER: _ClassVar[int]
    cut: _bus_pb2.Cut
    topics: _containers.RepeatedCompositeFieldContainer[WithdrawnTopic]
    window_from: str
    window_to: str
    def __init__(self, cut: _Optional[_Union[_bus_pb2.Cut, _Mapping]] = ..., topics: _Optional[_Iterable[_Union[WithdrawnTopic, _Mapping]]] = ..., window_from: _Optional[str] = ..., window_to: _Optional[str] = ...) -> None: ...

class WithdrawnTopic(_message.Message):
    __slots__ = ("name", "id", "blocks")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    name: str
    id: int
    blocks: _containers.RepeatedCompositeFieldContainer[OffsetBlock]
    def __init__(self, name: _Optional[str] = ..., id: _Optional[int] = ..., blocks: _Optional[_Iterable[_Union[OffsetBlock, _Mapping]]] = ...) -> None: ...

class OffsetBlock(_message.Message):
    __slots__ = ("partition", "first_offset", "bits")
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    BITS_FIELD_NUMBER: _ClassVar[int]
    partition: int
    first_offset: int
    bits: bytes
    def __init__(self, partition: _Optional[int] = ..., first_offset: _Optional[int] = ..., bits: _Optional[bytes] = ...) -> None: ...
