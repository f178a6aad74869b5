"""etcd from a Python program, through grpcio.

These are the calls that a library would make, with nothing around them, which favors etcd.
Source: etcd's rpc.proto and kv.proto.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from bench.load.dialects import Conversation, UnexpectedResponse
from bench.load.grpc import field

_OPTIONS: Final = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
_PREFIX: Final = bytes(5)
"""Stands in for the prefix of a gRPC message, which grpcio adds and removes itself."""
_MESSAGES: Final[dict[str, list[dict[str, Any]]]] = {
    "KeyValue": [
        {"name": "key", "number": 1, "type": "TYPE_BYTES"},
        {"name": "mod_revision", "number": 3, "type": "TYPE_INT64"},
        {"name": "value", "number": 5, "type": "TYPE_BYTES"},
    ],
    "Range": [{"name": "kvs", "number": 2, "type_name": "KeyValue", "label": "LABEL_REPEATED"}],
    "Event": [{"name": "kv", "number": 2, "type_name": "KeyValue"}],
    "Watch": [{"name": "events", "number": 11, "type_name": "Event", "label": "LABEL_REPEATED"}],
}
"""The fields that are read from the responses."""

Entry = tuple[str, object, int]
"""A key, its value and its version."""


def missing() -> str | None:
    """Return installation advice, or None if nothing is missing."""
    if find_spec("grpc") is None:
        return f"etcd's Python client is missing: {sys.executable} -m pip install grpcio"
    return None


def errors() -> tuple[type[Exception], ...]:
    """Return the exceptions of a failed call."""
    return import_module("grpc").RpcError, UnexpectedResponse


class Channel:
    """A connection to one node, for the conversations of a `Dialect` that speaks gRPC.

    Attributes:
        grpc: grpcio's channel, which the caller must close.
    """

    def __init__(self, address: str, *, is_async: bool = False) -> None:
        module = import_module("grpc.aio" if is_async else "grpc")
        self.grpc = module.insecure_channel(address, _OPTIONS)
        self.method = cache(self.grpc.unary_unary)

    def _call(self, request: bytes) -> Any:
        path, _, body = request.partition(b" ")
        return self.method(path.decode())(body[len(_PREFIX) :])

    def converse(self, conversation: Conversation) -> None:
        """Run a conversation to its end. Raises one of `errors`."""
        request = next(conversation)
        with suppress(StopIteration):
            while True:
                request = conversation.send((200, _PREFIX + self._call(request)))

    async def async_converse(self, conversation: Conversation) -> None:
        """Run a conversation like `converse`, on an asynchronous channel."""
        request = next(conversation)
        with suppress(StopIteration):
            while True:
                request = conversation.send((200, _PREFIX + await self._call(request)))


class EtcdKeys:
    """The calls of raftcoord's `client.keys` that are compared. Their values are JSON too."""

    def __init__(self, channel: Channel) -> None:
        from google.protobuf import descriptor_pb2, message_factory

        types = [{"name": name, "field": fields} for name, fields in _MESSAGES.items()]
        file = descriptor_pb2.FileDescriptorProto(name="bench.proto", message_type=types)
        self._classes = message_factory.GetMessages([file])
        self._channel = channel

    def put(self, key: str, value: object) -> None:
        """Store a value."""
        request = field(1, key.encode()) + field(2, json.dumps(value).encode())
        self._channel.method("/etcdserverpb.KV/Put")(request)

    def list(self, prefix: str) -> list[Entry]:
        """Return the keys with a prefix, which one response contains."""
        response = self._channel.method("/etcdserverpb.KV/Range")(_range(prefix))
        return [_entry(each) for each in self._classes["Range"].FromString(response).kvs]

    @contextmanager
    def watch(self, prefix: str) -> Iterator[Iterator[Entry]]:
        """Establish a watch of the keys with a prefix, and yield an iterator over their changes."""
        method = self._channel.grpc.stream_stream(
            "/etcdserverpb.Watch/Watch", response_deserializer=self._classes["Watch"].FromString
        )
        responses = method(iter([field(1, _range(prefix))]))
        try:
            next(responses)  # confirms the watch
            yield (_entry(event.kv) for response in responses for event in response.events)
        finally:
            responses.cancel()


def _range(prefix: str) -> bytes:
    end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
    return field(1, prefix.encode()) + field(2, end.encode())


def _entry(message: Any) -> Entry:
    return message.key.decode(), json.loads(message.value), message.mod_revision
