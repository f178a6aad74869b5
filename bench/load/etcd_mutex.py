"""etcd's locks over gRPC, on a lease that each caller keeps.

A caller's own lock takes the requests of the Go client's `concurrency.Mutex`: one txn and one
delete. A contended lock goes through etcd's lock service, which runs that `Mutex` in the server.
Sources: etcd's client/v3/concurrency/mutex.go, api/etcdserverpb/rpc.proto and v3lock.proto.
"""

from __future__ import annotations

from collections.abc import Callable

from bench.load.dialects import Conversation, Dialect, Response, UnexpectedResponse
from bench.load.grpc import GrpcConnection, call, field, first_varint

OPERATIONS = ("lock", "queue")
_DELETE = b"/etcdserverpb.KV/DeleteRange"
_COMPARE_CREATION, _ASCENDING, _SORT_BY_CREATION = 1, 1, 2
_ID_TAG = bytes([2 << 3])
_SUCCEEDED = _DELETED_ONE = field(2, 1)


def fields_of(body: bytes) -> bytes:
    """Return the encoded fields that follow the header in a response; none if the call failed."""
    message = body[5:]  # without gRPC's prefix
    return message[2 + message[1] :] if message else b""


def _expect(what: str, start: bytes, response: Response) -> None:
    """Raise UnexpectedResponse unless the fields after the message's header begin with `start`."""
    if not fields_of(response[1]).startswith(start):
        raise UnexpectedResponse(what, response)


def lease_grant(ttl: int) -> bytes:
    """Return the request for a lease. The server chooses its id, as raftcoord requires."""
    return call(b"/etcdserverpb.Lease/LeaseGrant", field(1, ttl))


def granted_lease(response: Response) -> int:
    """Return the id in the response to `lease_grant`. Raises UnexpectedResponse."""
    _expect("lease", _ID_TAG, response)
    return first_varint(fields_of(response[1])[len(_ID_TAG) :])


class EtcdMutex(Dialect):
    """The lock cycles of one caller."""

    connection = GrpcConnection
    _lease = 0

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {"lock": self._own, "queue": self._contended}

    def setup(self, operation: str = "") -> Conversation:
        self._lease = granted_lease((yield lease_grant(self.ttl)))
        self.rename(self.name)

    def rename(self, name: str) -> None:
        super().rename(name)
        key = f"{name}/{self._lease:x}".encode()
        is_absent = field(2, _COMPARE_CREATION) + field(3, key) + field(5, 0)
        put, get = field(2, field(1, key) + field(3, self._lease)), field(1, field(1, key))
        prefix = field(1, f"{name}/".encode()) + field(2, f"{name}0".encode())
        owner = field(1, prefix + field(3, 1) + field(5, _ASCENDING) + field(6, _SORT_BY_CREATION))
        then, otherwise = field(2, put) + field(2, owner), field(3, get) + field(3, owner)
        self._acquire = call(b"/etcdserverpb.KV/Txn", field(1, is_absent), then, otherwise)
        self._release = call(_DELETE, field(1, key))

    def _own(self) -> Conversation:
        _expect("acquire", _SUCCEEDED, (yield self._acquire))
        _expect("release", _DELETED_ONE, (yield self._release))

    def _contended(self) -> Conversation:
        name = self.shared_lock.encode()
        key = b"%b/%x" % (name, self._lease)
        lock = call(b"/v3lockpb.Lock/Lock", field(1, name), field(2, self._lease))
        _expect("acquire", field(2, key), (yield lock))
        _expect("release", _DELETED_ONE, (yield call(_DELETE, field(1, key))))
