"""The HTTP requests of each operation for each system, prebuilt as bytes.

An operation is a conversation: a generator that yields requests and is sent their responses. It
raises `UnexpectedResponse` if a request fails. This lets one load generator drive every system and
operation.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Generator
from typing import Any

from bench.load.wire import Connection, delete, get, post, post_template

Response = tuple[int, bytes]
"""Status and body."""
Conversation = Generator[bytes, Response, None]

RING = "bench"
"""The ring in which keys are looked up; `bench.scenarios.loads` fills it."""
_SHOWN = 160
_KEPT = 5
"""Retention of short-lived transactions, in seconds."""


class UnexpectedResponse(Exception):
    """A response that reports a failure.

    Attributes:
        busy: the system rejected the request as overloaded, without executing it.
    """

    def __init__(self, what: str, response: Response) -> None:
        status, body = response
        self.busy = status == 503 and b'"overloaded"' in body
        super().__init__(f"{what}: {status} {body[:_SHOWN].decode('utf-8', 'replace').strip()}")


def extract(what: str, pattern: re.Pattern[bytes], response: Response) -> bytes:
    """Return the pattern's group from a 200 response, or raise UnexpectedResponse."""
    match = pattern.search(response[1]) if response[0] == 200 else None
    if match is None:
        raise UnexpectedResponse(what, response)
    return match[1]


def expect_ok(what: str, response: Response) -> None:
    """Raise UnexpectedResponse unless the status is 200."""
    if response[0] != 200:
        raise UnexpectedResponse(what, response)


class Dialect:
    """The requests of one caller.

    Args:
        host: "host:port".
        name: name of the caller and of its lock; only letters, digits and "-".
        ttl: lease duration in seconds.
        shared_lock: name of the lock for which all callers contend.
    """

    connection: type[Connection] = Connection

    def __init__(self, host: str, name: str, ttl: int, shared_lock: str = "shared_lock") -> None:
        self.host = host
        self.ttl = ttl
        self.shared_lock = shared_lock
        self.rename(name)

    @property
    def address(self) -> tuple[str, int]:
        host, _, port = self.host.rpartition(":")
        return host, int(port)

    def rename(self, name: str) -> None:
        """Switch to another caller name and lock."""
        self.name = name

    def setup(self, operation: str = "") -> Conversation:
        """Yield the requests that precede the first operation, whose name may be given."""
        yield from ()

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        """Return the operations by name. `lock` acquires and releases the caller's own lock."""
        raise NotImplementedError


class RaftcoordDialect(Dialect):
    """The API of docs/reference/api.md."""

    _TOKEN = re.compile(rb'"token":\s*(\d+)')
    _ID = re.compile(rb'"id":\s*(\d+)')
    _keepalive = b""

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {
            "lock": lambda: self._cycle(self._own, self._release_own),
            "queue": lambda: self._cycle(self._crowded, self._release_crowded),
            "transaction": self._transaction,
            "settled": self._settled,
            "session": self._session,
            "keepalive": lambda: self._read("keepalive", self._keepalive),
            "lookup": lambda: self._read("lookup", self._lookup),
            "read": lambda: self._read("read", self._state),
            "stale": lambda: self._read("read", self._stale),
        }

    def setup(self, operation: str = "") -> Conversation:
        if operation == "keepalive":
            session = int(extract("open", self._ID, (yield self._open)))
            self._keepalive = post(self.host, f"/v1/sessions/{session}/keepalive", b"")

    def rename(self, name: str) -> None:
        super().rename(name)
        asked: dict[str, Any] = {"owner": name, "ttl": self.ttl}
        self._own = self._post(f"/v1/locks/{name}/acquire", asked)
        self._crowded = self._post(
            f"/v1/locks/{self.shared_lock}/acquire", {**asked, "wait": self.ttl}
        )
        self._release_own = post_template(self.host, f"/v1/locks/{name}/release")
        self._release_crowded = post_template(self.host, f"/v1/locks/{self.shared_lock}/release")
        begun = {"participants": ["a", "b"], "timeout": 60}
        self._begin = self._post("/v1/transactions", begun)
        self._begin_short = self._post("/v1/transactions", {**begun, "retention": _KEPT})
        self._open = self._post("/v1/sessions", {"ttl": self.ttl})
        self._lookup = get(self.host, f"/v1/rings/{RING}/lookup?key={name}")
        self._state = get(self.host, f"/v1/locks/{name}")
        self._stale = get(self.host, f"/v1/locks/{name}?consistency=stale")

    def _post(self, path: str, body: Any) -> bytes:
        return post(self.host, path, json.dumps(body).encode())

    def _cycle(self, acquire: bytes, release: bytes) -> Conversation:
        token = extract("acquire", self._TOKEN, (yield acquire))
        body = b'{"owner":"%b","token":%b}' % (self.name.encode(), token)
        expect_ok("release", (yield release % (len(body), body)))

    def _transaction(self) -> Conversation:
        yield from self._committed((yield self._begin))

    def _committed(self, begun: Response) -> Generator[bytes, Response, str]:
        """Vote and commit. Return the transaction's path."""
        path = f"/v1/transactions/{extract('begin', self._ID, begun).decode()}"
        for participant in (b"a", b"b"):
            vote = b'{"participant":"%b","vote":"commit"}' % participant
            expect_ok("vote", (yield post(self.host, f"{path}/votes", vote)))
        expect_ok("commit", (yield post(self.host, f"{path}/commit", b"{}")))
        return path

    def _settled(self) -> Conversation:
        """Commit and acknowledge a transaction, so that the cluster soon forgets it."""
        path = yield from self._committed((yield self._begin_short))
        for participant in (b"a", b"b"):
            body = b'{"participant":"%b"}' % participant
            expect_ok("acknowledge", (yield post(self.host, f"{path}/acks", body)))

    def _session(self) -> Conversation:
        """Open a session, acquire a lock, and release the lock by closing the session."""
        session = int(extract("open", self._ID, (yield self._open)))
        taken = json.dumps({"owner": self.name, "session": session}).encode()
        expect_ok("acquire", (yield post(self.host, f"/v1/locks/{self.name}/acquire", taken)))
        expect_ok("close", (yield delete(self.host, f"/v1/sessions/{session}")))

    def _read(self, what: str, request: bytes) -> Conversation:
        expect_ok(what, (yield request))


class EtcdDialect(Dialect):
    """etcd's locks and keys through its JSON gateway: bytes travel as base64, numbers as text.

    A lease is granted once per connection; each lock is attached to it.
    Source: https://etcd.io/docs/v3.4/dev-guide/api_grpc_gateway/ and the lock service's proto.
    """

    _LEASE = re.compile(rb'"ID":\s*"(\d+)"')
    _KEY = re.compile(rb'"key":\s*"([A-Za-z0-9+/=]+)"')
    _HEADER = re.compile(rb'"(header)"')
    _TTL = re.compile(rb'"TTL":\s*"(\d+)"')
    _lease = ""

    @property
    def operations(self) -> dict[str, Callable[[], Conversation]]:
        return {
            "lock": lambda: self._cycle(self._own),
            "read": lambda: self._read(self._state),
            "stale": lambda: self._read(self._stale),
            "keepalive": self._keepalive,
        }

    def setup(self, operation: str = "") -> Conversation:
        response = yield self._post("/v3/lease/grant", {"TTL": str(self.ttl)})
        self._lease = extract("lease", self._LEASE, response).decode()
        self.rename(self.name)

    def rename(self, name: str) -> None:
        super().rename(name)
        own = encoded(name)
        self._release = post_template(self.host, "/v3/lock/unlock")
        self._own = self._post("/v3/lock/lock", {"name": own, "lease": self._lease})
        self._state = self._post("/v3/kv/range", {"key": own})
        self._stale = self._post("/v3/kv/range", {"key": own, "serializable": True})

    def _post(self, path: str, body: Any) -> bytes:
        return post(self.host, path, json.dumps(body).encode())

    def _cycle(self, acquire: bytes) -> Conversation:
        key = extract("acquire", self._KEY, (yield acquire))
        body = b'{"key":"%b"}' % key
        response = yield self._release % (len(body), body)
        extract("release", self._HEADER, response)

    def _read(self, request: bytes) -> Conversation:
        extract("read", self._HEADER, (yield request))

    def _keepalive(self) -> Conversation:
        response = yield self._post("/v3/lease/keepalive", {"ID": self._lease})
        extract("keepalive", self._TTL, response)  # the response for an expired lease has none


def encoded(name: str) -> str:
    """Encode a key or value for etcd's JSON gateway."""
    return base64.b64encode(name.encode()).decode()


DIALECTS: dict[str, type[Dialect]] = {"raftcoord": RaftcoordDialect, "etcd": EtcdDialect}
"""The dialect of each system."""
