from holdfast.v1 import records_pb2 as _records_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class EncodedBatchesView(_message.Message):
    __slots__ = ("compressions", "checksums", "payloads")
    COMPRESSIONS_FIELD_NUMBER: _ClassVar[int]
    CHECKSUMS_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    compressions: _containers.RepeatedScalarFieldContainer[_records_pb2.Compression]
    checksums: _containers.RepeatedScalarFieldContainer[int]
    payloads: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, compressions: _Optional[_Iterable[_Union[_records_pb2.Compression, str]]] = ..., checksums: _Optional[_Iterable[int]] = ..., payloads: _Optional[_Iterable[bytes]] = ...) -> None: ...

class DecodedBatchesView(_message.Message):
    __slots__ = ("batches",)
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    batches: _containers.RepeatedCompositeFieldContainer[_records_pb2.Records]
    def __init__(self, batches: _Optional[_Iterable[_Union[_records_pb2.Records, _Mapping]]] = ...) -> None: ...
