"""etcd's messages, converted from and to the values that the handlers of `routes.etcd` use.

The descriptors are built at run time, because generated code would tie users to one version of the
package protobuf.

Sources: etcd's rpc.proto, kv.proto, v3lock.proto and v3election.proto.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from raftcoord.errors import Malformed
from raftcoord.server.handling.response import Pieces
from raftcoord.server.routes.etcd.encoding import Body, Encoding
from raftcoord.server.routes.etcd.requests import MAX_PARTS
from raftcoord.server.routes.etcd.wire import too_many_operations
from raftcoord.server.routes.keys.values import YieldMeter
from raftcoord.shared.incremental import Incremental

_DEFINITIONS: Final = {
    "Empty": "",
    "Header": "cluster_id member_id revision raft_term",
    "Done": "header:Header",
    "KeyValue": "key:bytes create_revision mod_revision version value:bytes lease",
    "RangeRequest": "key:bytes range_end:bytes limit revision sort_order sort_target"
    " serializable:bool keys_only:bool count_only:bool min_mod_revision max_mod_revision"
    " min_create_revision max_create_revision",
    "RangeResponse": "header:Header kvs:bytes* more:bool count",
    "PutRequest": "key:bytes value:bytes lease prev_kv:bool ignore_value:bool ignore_lease:bool",
    "PutResponse": "header:Header prev_kv:bytes",
    "DeleteRequest": "key:bytes range_end:bytes prev_kv:bool",
    "DeleteResponse": "header:Header deleted prev_kvs:bytes*",
    "Compare": "result target key:bytes version create_revision mod_revision value:bytes lease"
    " range_end:bytes=64",
    "RequestOp": "request_range:RangeRequest request_put:PutRequest"
    " request_delete_range:DeleteRequest request_txn:TxnRequest",
    "ResponseOp": "response_range:RangeResponse response_put:PutResponse"
    " response_delete_range:DeleteResponse response_txn:TxnResponse",
    "TxnRequest": "compare:Compare* success:RequestOp* failure:RequestOp*",
    "TxnResponse": "header:Header succeeded:bool responses:ResponseOp*",
    "CompactRequest": "revision",
    "WatchRequest": "create_request:WatchCreate cancel_request:WatchCancel progress_request:Empty",
    "WatchCreate": "key:bytes range_end:bytes start_revision progress_notify:bool filters:int*"
    " prev_kv:bool watch_id fragment:bool",
    "WatchCancel": "watch_id",
    "Event": "type:EventType kv:KeyValue prev_kv:KeyValue",
    "WatchResponse": "header:Header watch_id created:bool canceled:bool compact_revision"
    " cancel_reason:string fragment:bool events:Event*=11",
    "GrantRequest": "TTL ID",
    "Lease": "ID keys:bool",
    "LeaseResponse": "header:Header ID TTL grantedTTL keys:bytes*",
    "LeasesResponse": "header:Header leases:bytes*",
    "Member": "ID name:string peerURLs:string* clientURLs:string* isLearner:bool",
    "MembersResponse": "header:Header members:Member*",
    "AlarmRequest": "action",
    "StatusResponse": "header:Header version:string dbSize leader raftIndex raftTerm"
    " raftAppliedIndex dbSizeInUse=9",
    "LoginRequest": "name:string password:string",
    "LoginResponse": "header:Header token:string",
    "QueueRequest": "name:bytes lease value:bytes",
    "LockResponse": "header:Header key:bytes",
    "UnlockRequest": "key:bytes",
    "LeaderKey": "name:bytes key:bytes rev lease",
    "CampaignResponse": "header:Header leader:LeaderKey",
    "TermRequest": "leader:LeaderKey value:bytes",
    "LeaderResponse": "header:Header kv:KeyValue",
}
"""Message → its fields, each as `name[:type][*][=number]`.

The default type is int, the default number is the field's position, and `*` marks a list. The wire
has no names of types, so one definition serves all of etcd's messages that begin with its fields.
A message that `Encoding.part` has encoded ahead is declared as bytes, which has the same form.
"""

_LONG: Final = {
    "kvs",
    "prev_kvs",
    "responses",
    "response_range",
    "response_delete_range",
    "response_txn",
}
"""The fields of responses that can contain many keys."""

_Descriptor: Final = descriptor_pb2.FieldDescriptorProto
_SCALARS: Final[dict[str, tuple[Any, Callable[[Any], Any]]]] = {
    "int": (_Descriptor.TYPE_INT64, int),
    "bool": (_Descriptor.TYPE_BOOL, bool),
    "bytes": (_Descriptor.TYPE_BYTES, bytes),
    "string": (_Descriptor.TYPE_STRING, str),
    "EventType": (_Descriptor.TYPE_INT64, ("PUT", "DELETE").index),
}
"""Type → its type in a descriptor, and the conversion of a handler's value."""


class _Field(NamedTuple):
    number: int
    kind: str
    is_list: bool
    convert: Callable[[Any], Any]


def _arguments(kind: str, value: Body) -> Body:
    """Return the arguments for the constructor of a message."""
    fields, arguments = _FIELDS[kind], {}
    for name, item in value.items():
        field = fields[name]
        arguments[name] = list(map(field.convert, item)) if field.is_list else field.convert(item)
    return arguments


def _parse(definition: str) -> Iterator[tuple[str, _Field]]:
    for position, text in enumerate(definition.split(), 1):
        typed, _, number = text.partition("=")
        name, _, kind = typed.rstrip("*").partition(":")
        kind = kind or "int"
        convert = _SCALARS[kind][1] if kind in _SCALARS else partial(_arguments, kind)
        yield name, _Field(int(number or position), kind, typed.endswith("*"), convert)


def _build_classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", syntax="proto3")
    for kind, fields in _FIELDS.items():
        message = file.message_type.add(name=kind)
        for name, field in fields.items():
            label = _Descriptor.LABEL_REPEATED if field.is_list else _Descriptor.LABEL_OPTIONAL
            added = message.field.add(name=name, number=field.number, label=label)
            if field.kind in _SCALARS:
                added.type = _SCALARS[field.kind][0]
            else:
                added.type, added.type_name = _Descriptor.TYPE_MESSAGE, f".{field.kind}"
    return dict(message_factory.GetMessages([file], descriptor_pool.DescriptorPool()))


_FIELDS: Final = {kind: dict(_parse(text)) for kind, text in _DEFINITIONS.items()}
_CLASSES: Final = _build_classes()


def encode(kind: str, value: Body) -> bytes:
    """Encode a value as a message of `_DEFINITIONS`."""
    data: bytes = _CLASSES[kind](**_arguments(kind, value)).SerializeToString()
    return data


def encode_in_pieces(kind: str, value: Body, meter: YieldMeter) -> Incremental[list[bytes]]:
    """Encode a response in steps. The largest would take 0.1 s at once."""
    pieces = [encode(kind, {name: value[name] for name in value.keys() - _LONG})]
    for name in _LONG & value.keys():
        field, items, start = _FIELDS[kind][name], value[name], 0
        if field.kind != "bytes":
            for item in items if field.is_list else [items]:
                inner = yield from encode_in_pieces(field.kind, item, meter)
                pieces += (_head(field, sum(map(len, inner))), *inner)
            continue
        for end, item in enumerate(items):
            if meter.is_full_before(len(item)):
                pieces.append(encode(kind, {name: items[start:end]}))
                start = end
                yield
        pieces.append(encode(kind, {name: items[start:]}))
    return pieces


def _head(field: _Field, size: int) -> bytes:
    """Return the bytes before a nested message: its tag, and its size as a varint."""
    head = [field.number << 3 | 2]
    while size >> 7:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([*head, size])


def decode(kind: str, data: bytes) -> Body:
    """Return the fields of a request, without those that have their default. Raises Malformed."""
    try:
        message = _CLASSES[kind].FromString(data)
    except (DecodeError, UnicodeDecodeError) as error:
        raise Malformed(f"the message cannot be decoded: {error}", field="body") from None
    fields: Body = _Conversion().value(kind, message)
    return fields


class _Conversion:
    """Conversion of one request. It counts list items first: a megabyte of them takes 0.4 s."""

    _items = 0

    def value(self, kind: str, message: Any) -> Any:
        if kind in _SCALARS:
            return message
        fields, found = _FIELDS[kind], {}
        for descriptor, item in message.ListFields():
            field = fields[descriptor.name]
            convert = self._list if field.is_list else self.value
            found[descriptor.name] = convert(field.kind, item)
        return found

    def _list(self, kind: str, items: Any) -> list[Any]:
        self._items += len(items)
        if self._items > MAX_PARTS:
            raise too_many_operations()
        return [self.value(kind, item) for item in items]


class _Protobuf(Encoding):
    """The encoding of gRPC. Concatenated messages are merged, so pieces need no separators."""

    has_fragments = True

    def part(self, kind: str, value: Body) -> bytes:
        return encode(kind, value)

    def streamed(self, kind: str, value: Body, events: Sequence[bytearray] = ()) -> Pieces:
        return Pieces([bytearray(encode(kind, value)), *events])

    def event(self, value: Body, *, is_first: bool) -> bytes:
        return encode("WatchResponse", {"events": [value]})


PROTOBUF: Final = _Protobuf()
