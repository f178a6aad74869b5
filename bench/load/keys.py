"""The requests for keys in each protocol. All protocols use the same keys and the same value."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from random import randrange

from bench.load.dialects import Conversation, Dialect, UnexpectedResponse
from bench.load.grpc import GrpcConnection, call, field
from bench.load.wire import get, post, post_template

VALUE = b'"%b"' % (b"v" * 98)
"""100 bytes. They are JSON, so that the native API stores the same bytes as etcd's."""
PREFIX = "bench/"
GROUP = 100
"""Keys in a page, and under a deleted prefix."""
_VALUE_BASE64 = b64encode(VALUE)
_KEY = PREFIX.encode() + b"%06d"


def key(number: int) -> bytes:
    """Return the key with this number."""
    return _KEY % number


def _exchange(what: str, request: bytes, proof: bytes) -> Conversation:
    """Send a request. Raise UnexpectedResponse unless it succeeds with `proof` in its body."""
    response = yield request
    if response[0] != 200 or proof not in response[1]:
        raise UnexpectedResponse(what, response)


class KeyDialect(Dialect):
    """The requests of one caller, each for a random key.

    Args:
        count: number of stored keys.
    """

    def __init__(self, host: str, name: str, count: int) -> None:
        super().__init__(host, name, ttl=0)
        self._count = count

    def _any_key(self) -> bytes:
        return key(randrange(self._count))


class NativeKeys(KeyDialect):
    """The routes under /v1/keys."""

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {"put": self._put, "get": self._get, "page": self._page, "prefix": self._prefix}

    def _put(self) -> Conversation:
        template = post_template(self.host, f"/v1/keys/{self._any_key().decode()}", "PUT")
        body = b'{"value":%b}' % VALUE
        return _exchange("put", template % (len(body), body), b'"version"')

    def _get(self) -> Conversation:
        return _exchange("get", get(self.host, f"/v1/keys/{self._any_key().decode()}"), VALUE)

    def _page(self) -> Conversation:
        after = key(randrange(self._count - GROUP)).decode()
        return _exchange("list", get(self.host, f"/v1/keys?after={after}&limit={GROUP}"), VALUE)

    def _prefix(self) -> Conversation:
        """Create a group of keys between the stored ones, and delete it by its prefix."""
        prefix, value = f"{self._any_key().decode()}/{self.name}/", json.loads(VALUE)
        puts = [{"op": "put", "key": f"{prefix}{at}", "value": value} for at in range(GROUP)]
        deletion = [{"op": "delete_prefix", "prefix": prefix}]
        for operations, proof in ((puts, b'"version"'), (deletion, b'"deleted":%d' % GROUP)):
            body = json.dumps({"operations": operations}).encode()
            yield from _exchange("commit", post(self.host, "/v1/keys:commit", body), proof)


class JsonKeys(KeyDialect):
    """etcd's JSON protocol, which raftcoord serves too."""

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {"put": self._put, "get": self._get}

    def _put(self) -> Conversation:
        body = b'{"key":"%b","value":"%b"}' % (b64encode(self._any_key()), _VALUE_BASE64)
        return _exchange("put", post(self.host, "/v3/kv/put", body), b'"revision"')

    def _get(self) -> Conversation:
        body = b'{"key":"%b"}' % b64encode(self._any_key())
        return _exchange("get", post(self.host, "/v3/kv/range", body), _VALUE_BASE64)


class GrpcKeys(KeyDialect):
    """etcd's service KV. Source: etcd's api/etcdserverpb/rpc.proto."""

    connection = GrpcConnection

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {"put": self._put, "get": self._get}

    def _put(self) -> Conversation:
        request = call(b"/etcdserverpb.KV/Put", field(1, self._any_key()), field(2, VALUE))
        return _exchange("put", request, b"\x0a")  # the tag of the response's header

    def _get(self) -> Conversation:
        return _exchange("get", call(b"/etcdserverpb.KV/Range", field(1, self._any_key())), VALUE)


PROTOCOLS: dict[str, type[KeyDialect]] = {"native": NativeKeys, "JSON": JsonKeys, "gRPC": GrpcKeys}
