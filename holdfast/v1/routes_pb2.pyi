from holdfast.v1 import bus_pb2 as _bus_pb2
from holdfast.v1 import records_pb2 as _records_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RouteDefinition(_message.Message):
    __slots__ = ("topics", "patterns", "target", "where", "new_key", "dead_letter_topic", "exclude", "keep_filter_errors")
    TOPICS_FIELD_NUMBER: _ClassVar[int]
    PATTERNS_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    NEW_KEY_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_TOPIC_FIELD_NUMBER: _ClassVar[int]
    EXCLUDE_FIELD_NUMBER: _ClassVar[int]
    KEEP_FILTER_ERRORS_FIELD_NUMBER: _ClassVar[int]
    topics: _containers.RepeatedScalarFieldContainer[str]
    patterns: _containers.RepeatedScalarFieldContainer[str]
    target: str
    where: str
    new_key: str
    dead_letter_topic: str
    exclude: _containers.RepeatedScalarFieldContainer[str]
    keep_filter_errors: bool
    def __init__(self, topics: _Optional[_Iterable[str]] = ..., patterns: _Optional[_Iterable[str]] = ..., target: _Optional[str] = ..., where: _Optional[str] = ..., new_key: _Optional[str] = ..., dead_letter_topic: _Optional[str] = ..., exclude: _Optional[_Iterable[str]] = ..., keep_filter_errors: _Optional[bool] = ...) -> None: ...

class Route(_message.Message):
    __slots__ = ("name", "definition", "version", "defined_by", "defined_at_us", "waiting_reason", "lag", "counts", "positions", "last_error_at_us")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    DEFINED_BY_FIELD_NUMBER: _ClassVar[int]
    DEFINED_AT_US_FIELD_NUMBER: _ClassVar[int]
    WAITING_REASON_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    POSITIONS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_AT_US_FIELD_NUMBER: _ClassVar[int]
    name: str
    definition: RouteDefinition
    version: int
    defined_by: str
    defined_at_us: int
    waiting_reason: str
    lag: int
    counts: RouteCounts
    positions: _containers.RepeatedCompositeFieldContainer[RoutePosition]
    last_error_at_us: int
    def __init__(self, name: _Optional[str] = ..., definition: _Optional[_Union[RouteDefinition, _Mapping]] = ..., version: _Optional[int] = ..., defined_by: _Optional[str] = ..., defined_at_us: _Optional[int] = ..., waiting_reason: _Optional[str] = ..., lag: _Optional[int] = ..., counts: _Optional[_Union[RouteCounts, _Mapping]] = ..., positions: _Optional[_Iterable[_Union[RoutePosition, _Mapping]]] = ..., last_error_at_us: _Optional[int] = ...) -> None: ...

class RouteCounts(_message.Message):
    __slots__ = ("routed", "errors", "missed", "last_error")
    ROUTED_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    routed: int
    errors: int
    missed: int
    last_error: str
    def __init__(self, routed: _Optional[int] = ..., errors: _Optional[int] = ..., missed: _Optional[int] = ..., last_error: _Optional[str] = ...) -> None: ...

class RoutePosition(_message.Message):
    __slots__ = ("topic", "partition", "offset", "end_offset")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    PARTITION_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    END_OFFSET_FIELD_NUMBER: _ClassVar[int]
    topic: str
    partition: int
    offset: int
    end_offset: int
    def __init__(self, topic: _Optional[str] = ..., partition: _Optional[int] = ..., offset: _Optional[int] = ..., end_offset: _Optional[int] = ...) -> None: ...

class SetRouteRequest(_message.Message):
    __slots__ = ("name", "definition", "start", "position")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DEFINITION_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    name: str
    definition: RouteDefinition
    start: _bus_pb2.Position
    position: str
    def __init__(self, name: _Optional[str] = ..., definition: _Optional[_Union[RouteDefinition, _Mapping]] = ..., start: _Optional[_Union[_bus_pb2.Position, _Mapping]] = ..., position: _Optional[str] = ...) -> None: ...

class SetRouteResponse(_message.Message):
    __slots__ = ("route", "existed", "warnings", "missed")
    ROUTE_FIELD_NUMBER: _ClassVar[int]
    EXISTED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    route: Route
    existed: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    missed: int
    def __init__(self, route: _Optional[_Union[Route, _Mapping]] = ..., existed: _Optional[bool] = ..., warnings: _Optional[_Iterable[str]] = ..., missed: _Optional[int] = ...) -> None: ...

class SeekRouteRequest(_message.Message):
    __slots__ = ("name", "to", "request_id", "position", "skipped")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TO_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    name: str
    to: _bus_pb2.Position
    request_id: int
    position: str
    skipped: RoutePosition
    def __init__(self, name: _Optional[str] = ..., to: _Optional[_Union[_bus_pb2.Position, _Mapping]] = ..., request_id: _Optional[int] = ..., position: _Optional[str] = ..., skipped: _Optional[_Union[RoutePosition, _Mapping]] = ...) -> None: ...

class SeekRouteResponse(_message.Message):
    __slots__ = ("route", "missed", "warnings")
    ROUTE_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    route: Route
    missed: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, route: _Optional[_Union[Route, _Mapping]] = ..., missed: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class RepairRouteRequest(_message.Message):
    __slots__ = ("name", "start", "position", "dry_run", "repair_id", "continues")
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    REPAIR_ID_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    name: str
    start: _bus_pb2.Position
    position: str
    dry_run: bool
    repair_id: int
    continues: bool
    def __init__(self, name: _Optional[str] = ..., start: _Optional[_Union[_bus_pb2.Position, _Mapping]] = ..., position: _Optional[str] = ..., dry_run: _Optional[bool] = ..., repair_id: _Optional[int] = ..., continues: _Optional[bool] = ...) -> None: ...

class RepairRouteResponse(_message.Message):
    __slots__ = ("done", "copied", "present", "dead_letters", "erased", "errors", "last_error", "missed", "read", "total", "warnings", "undoes_withdrawal")
    DONE_FIELD_NUMBER: _ClassVar[int]
    COPIED_FIELD_NUMBER: _ClassVar[int]
    PRESENT_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    ERASED_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    READ_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    UNDOES_WITHDRAWAL_FIELD_NUMBER: _ClassVar[int]
    done: bool
    copied: int
    present: int
    dead_letters: int
    erased: int
    errors: int
    last_error: str
    missed: int
    read: int
    total: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    undoes_withdrawal: bool
    def __init__(self, done: _Optional[bool] = ..., copied: _Optional[int] = ..., present: _Optional[int] = ..., dead_letters: _Optional[int] = ..., erased: _Optional[int] = ..., errors: _Optional[int] = ..., last_error: _Optional[str] = ..., missed: _Optional[int] = ..., read: _Optional[int] = ..., total: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., undoes_withdrawal: _Optional[bool] = ...) -> None: ...

class GetRouteRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class GetRouteResponse(_message.Message):
    __slots__ = ("route",)
    ROUTE_FIELD_NUMBER: _ClassVar[int]
    route: Route
    def __init__(self, route: _Optional[_Union[Route, _Mapping]] = ...) -> None: ...

class ListRoutesRequest(_message.Message):
    __slots__ = ("after",)
    AFTER_FIELD_NUMBER: _ClassVar[int]
    after: str
    def __init__(self, after: _Optional[str] = ...) -> None: ...

class ListRoutesResponse(_message.Message):
    __slots__ = ("routes", "next")
    ROUTES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    routes: _containers.RepeatedCompositeFieldContainer[Route]
    next: str
    def __init__(self, routes: _Optional[_Iterable[_Union[Route, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class DeleteRouteRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class DeleteRouteResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ExplainRoutesRequest(_message.Message):
    __slots__ = ("topic", "record")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    topic: str
    record: _records_pb2.Record
    def __init__(self, topic: _Optional[str] = ..., record: _Optional[_Union[_records_pb2.Record, _Mapping]] = ...) -> None: ...

class ExplainRoutesResponse(_message.Message):
    __slots__ = ("verdicts",)
    VERDICTS_FIELD_NUMBER: _ClassVar[int]
    verdicts: _containers.RepeatedCompositeFieldContainer[RouteVerdict]
    def __init__(self, verdicts: _Optional[_Iterable[_Union[RouteVerdict, _Mapping]]] = ...) -> None: ...

class RouteVerdict(_message.Message):
    __slots__ = ("route", "topic", "where", "matches", "error", "target", "key")
    ROUTE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    MATCHES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    route: str
    topic: str
    where: str
    matches: bool
    error: str
    target: str
    key: bytes
    def __init__(self, route: _Optional[str] = ..., topic: _Optional[str] = ..., where: _Optional[str] = ..., matches: _Optional[bool] = ..., error: _Optional[str] = ..., target: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class TestRouteRequest(_message.Message):
    __slots__ = ("topic", "where", "new_key", "last")
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    WHERE_FIELD_NUMBER: _ClassVar[int]
    NEW_KEY_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    topic: str
    where: str
    new_key: str
    last: int
    def __init__(self, topic: _Optional[str] = ..., where: _Optional[str] = ..., new_key: _Optional[str] = ..., last: _Optional[int] = ...) -> None: ...

class TestRouteResponse(_message.Message):
    __slots__ = ("matches", "others", "errors", "examples")
    MATCHES_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    EXAMPLES_FIELD_NUMBER: _ClassVar[int]
    matches: int
    others: int
    errors: int
    examples: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, matches: _Optional[int] = ..., others: _Optional[int] = ..., errors: _Optional[int] = ..., examples: _Optional[_Iterable[str]] = ...) -> None: ...
