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

from bench.load.wire import delete, get, post, post_template

Answer = tuple[int, bytes]
"""Status and body."""
Conversation = Generator[bytes, Answer, None]

RING = "bench"
"""The ring in which keys are looked up; `bench.scenarios.loads` fills it."""
_SHOWN = 160
_KEPT = 5
"""Retention of short-lived transactions, in seconds."""


class Refused(Exception):
    """A response that reports a failure.

    Attributes:
        busy: the system rejected the request as overloaded, without executing it.
    """

    def __init__(self, what: str, answer: Answer) -> None:
        status, body = answer
        self.busy = status == 503 and b'"overloaded"' in body
        super().__init__(f"{what}: {status} {body[:_SHOWN].decode('utf-8', 'replace').strip()}")


def found(what: str, pattern: re.Pattern[bytes], answer: Answer) -> bytes:
    """Return the pattern's group from a 200 response, or raise UnexpectedResponse."""
    match = pattern.search(answer[1]) if answer[0] == 200 else None
    if match is None:
        raise Refused(what, answer)
    return match[1]


def good(what: str, answer: Answer) -> None:
    """Raise UnexpectedResponse unless the status is 200."""
    if answer[0] != 200:
        raise Refused(what, answer)


class Dialect:
    """The requests of one caller.

    Args:
        host: "host:port".
        name: name of the caller and of its lock; only letters, digits and "-".
        ttl: lease duration in seconds.
        shared_lock: name of the lock for which all callers contend.
    """

    def __init__(self, host: str, name: str, ttl: int, crowd: str = "crowd") -> None:
        self.host = host
        self.ttl = ttl
        self.crowd = crowd
        self.rename(name)

    def rename(self, name: str) -> None:
        """Switch to another caller name and lock."""
        self.name = name

    def introduction(self) -> Conversation:
        """Yield the requests that precede the first operation."""
        yield from ()

    @property
    def deeds(self) -> dict[str, Callable[[], Conversation]]:
        """Return the operations by name. `lock` acquires and releases the caller's own lock."""
        raise NotImplementedError


class RaftcoordDialect(Dialect):
    """The API of docs/api.md."""

    _TOKEN = re.compile(rb'"token":\s*(\d+)')
    _ID = re.compile(rb'"id":\s*(\d+)')

    @property
    def deeds(self) -> dict[str, Callable[[], Conversation]]:
        return {
            "lock": lambda: self._cycle(self._own, self._release_own),
            "queue": lambda: self._cycle(self._crowded, self._release_crowded),
            "transaction": self._transaction,
            "settled": self._settled,
            "session": self._session,
            "lookup": lambda: self._read("lookup", self._lookup),
            "read": lambda: self._read("read", self._state),
            "stale": lambda: self._read("read", self._stale),
        }

    def rename(self, name: str) -> None:
        super().rename(name)
        asked: dict[str, Any] = {"owner": name, "ttl": self.ttl}
        self._own = self._post(f"/v1/locks/{name}/acquire", asked)
        self._crowded = self._post(f"/v1/locks/{self.crowd}/acquire", {**asked, "wait": self.ttl})
        self._release_own = post_template(self.host, f"/v1/locks/{name}/release")
        self._release_crowded = post_template(self.host, f"/v1/locks/{self.crowd}/release")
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
        token = found("acquire", self._TOKEN, (yield acquire))
        body = b'{"owner":"%b","token":%b}' % (self.name.encode(), token)
        good("release", (yield release % (len(body), body)))

    def _transaction(self) -> Conversation:
        yield from self._committed((yield self._begin))

    def _committed(self, begun: Answer) -> Generator[bytes, Answer, str]:
        """Vote and commit. Return the transaction's path."""
        path = f"/v1/transactions/{found('begin', self._ID, begun).decode()}"
        for participant in (b"a", b"b"):
            vote = b'{"participant":"%b","vote":"commit"}' % participant
            good("vote", (yield post(self.host, f"{path}/votes", vote)))
        good("commit", (yield post(self.host, f"{path}/commit", b"{}")))
        return path

    def _settled(self) -> Conversation:
        """Commit and acknowledge a transaction, so that the cluster soon forgets it."""
        path = yield from self._committed((yield self._begin_short))
        for participant in (b"a", b"b"):
            body = b'{"participant":"%b"}' % participant
            good("acknowledge", (yield post(self.host, f"{path}/acks", body)))

    def _session(self) -> Conversation:
        """Open a session, acquire a lock, and release the lock by closing the session."""
        session = int(found("open", self._ID, (yield self._open)))
        taken = json.dumps({"owner": self.name, "session": session}).encode()
        good("acquire", (yield post(self.host, f"/v1/locks/{self.name}/acquire", taken)))
        good("close", (yield delete(self.host, f"/v1/sessions/{session}")))

    def _read(self, what: str, request: bytes) -> Conversation:
        good(what, (yield request))


class EtcdDialect(Dialect):
    """etcd's locks and keys through its JSON gateway: bytes travel as base64, numbers as text.

    A lease is granted once per connection; each lock is attached to it.
    Source: https://etcd.io/docs/v3.4/dev-guide/api_grpc_gateway/ and the lock service's proto.
    """

    _LEASE = re.compile(rb'"ID":\s*"(\d+)"')
    _KEY = re.compile(rb'"key":\s*"([A-Za-z0-9+/=]+)"')
    _HEADER = re.compile(rb'"(header)"')
    _lease = ""

    @property
    def deeds(self) -> dict[str, Callable[[], Conversation]]:
        return {
            "lock": lambda: self._cycle(self._own),
            "queue": lambda: self._cycle(self._crowded),
            "read": lambda: self._read(self._state),
            "stale": lambda: self._read(self._stale),
        }

    def introduction(self) -> Conversation:
        answer = yield self._post("/v3/lease/grant", {"TTL": str(self.ttl)})
        self._lease = found("lease", self._LEASE, answer).decode()
        self.rename(self.name)

    def rename(self, name: str) -> None:
        super().rename(name)
        own = encoded(name)
        self._release = post_template(self.host, "/v3/lock/unlock")
        self._own = self._post("/v3/lock/lock", {"name": own, "lease": self._lease})
        self._crowded = self._post(
            "/v3/lock/lock", {"name": encoded(self.crowd), "lease": self._lease}
        )
        self._state = self._post("/v3/kv/range", {"key": own})
        self._stale = self._post("/v3/kv/range", {"key": own, "serializable": True})

    def _post(self, path: str, body: Any) -> bytes:
        return post(self.host, path, json.dumps(body).encode())

    def _cycle(self, acquire: bytes) -> Conversation:
        key = found("acquire", self._KEY, (yield acquire))
        body = b'{"key":"%b"}' % key
        answer = yield self._release % (len(body), body)
        found("release", self._HEADER, answer)

    def _read(self, request: bytes) -> Conversation:
        found("read", self._HEADER, (yield request))


def encoded(name: str) -> str:
    """Encode a key or value for etcd's JSON gateway."""
    return base64.b64encode(name.encode()).decode()


DIALECTS: dict[str, type[Dialect]] = {"raftcoord": RaftcoordDialect, "etcd": EtcdDialect}
"""The dialect of each system."""
