from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SchemaVersion(_message.Message):
    __slots__ = ("version", "document", "warn_only", "breaking", "defined_at_us", "defined_by")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    WARN_ONLY_FIELD_NUMBER: _ClassVar[int]
    BREAKING_FIELD_NUMBER: _ClassVar[int]
    DEFINED_AT_US_FIELD_NUMBER: _ClassVar[int]
    DEFINED_BY_FIELD_NUMBER: _ClassVar[int]
    version: int
    document: str
    warn_only: bool
    breaking: bool
    defined_at_us: int
    defined_by: str
    def __init__(self, version: _Optional[int] = ..., document: _Optional[str] = ..., warn_only: _Optional[bool] = ..., breaking: _Optional[bool] = ..., defined_at_us: _Optional[int] = ..., defined_by: _Optional[str] = ...) -> None: ...

class SchemaInfo(_message.Message):
    __slots__ = ("schema", "revision", "violations", "last_violation", "warnings")
    SCHEMA_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    VIOLATIONS_FIELD_NUMBER: _ClassVar[int]
    LAST_VIOLATION_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    schema: SchemaVersion
    revision: int
    violations: int
    last_violation: str
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, schema: _Optional[_Union[SchemaVersion, _Mapping]] = ..., revision: _Optional[int] = ..., violations: _Optional[int] = ..., last_violation: _Optional[str] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class SetSchemaRequest(_message.Message):
    __slots__ = ("topic", "document", "warn_only", "breaking", "expected_revision", "force")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    WARN_ONLY_FIELD_NUMBER: _ClassVar[int]
    BREAKING_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_REVISION_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    topic: str
    document: str
    warn_only: bool
    breaking: bool
    expected_revision: int
    force: bool
    def __init__(self, topic: _Optional[str] = ..., document: _Optional[str] = ..., warn_only: _Optional[bool] = ..., breaking: _Optional[bool] = ..., expected_revision: _Optional[int] = ..., force: _Optional[bool] = ...) -> None: ...

class GetSchemaRequest(_message.Message):
    __slots__ = ("topic", "version")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    topic: str
    version: int
    def __init__(self, topic: _Optional[str] = ..., version: _Optional[int] = ...) -> None: ...

class DeleteSchemaRequest(_message.Message):
    __slots__ = ("topic",)
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    topic: str
    def __init__(self, topic: _Optional[str] = ...) -> None: ...

class DeleteSchemaResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
