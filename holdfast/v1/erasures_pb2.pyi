from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class EraseRequest(_message.Message):
    __slots__ = ("topics", "patterns", "keys", "erase_id", "wait_ms", "resume")
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    patterns: _containers.RepeatedScalarFieldContainer[str]
    keys: _containers.RepeatedScalarFieldContainer[bytes]
    erase_id: bytes
    wait_ms: int
    resume: bytes
    def __init__(self, topics: _Optional[_Iterable[str]] = ..., patterns: _Optional[_Iterable[str]] = ..., keys: _Optional[_Iterable[bytes]] = ..., erase_id: _Optional[bytes] = ..., wait_ms: _Optional[int] = ..., resume: _Optional[bytes] = ...) -> None: ...

class EraseResponse(_message.Message):
    __slots__ = ("erase_id", "finished", "records", "delayed", "searched", "total", "topics", "other_topics", "unconfirmed_brokers", "hidden_topics", "resume", "problem", "purged_objects", "warnings")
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
    def __init__(self, erase_id: _Optional[bytes] = ..., finished: bool = ..., records: _Optional[int] = ..., delayed: _Optional[int] = ..., searched: _Optional[int] = ..., total: _Optional[int] = ..., topics: _Optional[_Iterable[str]] = ..., other_topics: _Optional[_Iterable[str]] = ..., unconfirmed_brokers: _Optional[_Iterable[str]] = ..., hidden_topics: _Optional[int] = ..., resume: _Optional[bytes] = ..., problem: _Optional[str] = ..., purged_objects: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class Erasure(_message.Message):
    __slots__ = ("erase_id", "topics", "patterns", "key_hashes")
    ERASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    KEY_HASHES_FIELD_NUMBER: _ClassVar[int]
    erase_id: bytes
    topics: _containers.RepeatedScalarFieldContainer[str]
    patterns: _containers.RepeatedScalarFieldContainer[str]
    key_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, erase_id: _Optional[bytes] = ..., topics: _Optional[_Iterable[str]] = ..., patterns: _Optional[_Iterable[str]] = ..., key_hashes: _Optional[_Iterable[bytes]] = ...) -> None: ...
