"""Maps each operation kind to its HTTP request.

Arguments are named as in the API; durations are seconds.

| kind | arguments |
|---|---|
| lock.acquire | name, owner, session?, ttl?, wait? |
| lock.release, lock.refresh | name, owner, token, session?; refresh: ttl? |
| lock.check | name, token |
| lock.read; locks.list | name; limit |
| sharing.acquire, .release, .read | as for lock; acquire: mode?, limit?, permits?, delay?, … |
| sharing.acquire-all; .release-all | names, as acquire; tokens, owner |
| sharing.cancel; .force | name, owner; name |
| election.campaign | name, owner, session?, ttl?, wait?, value? |
| election.resign, .proclaim | name, owner, token, session?; proclaim: value |
| election.read; elections.list | name; limit |
| once.claim, once.read | name, slot; claim: owner, retention? |
| session.open; .keepalive, .close, .read | ttl; id |
| sessions.list | limit, after? |
| ring.put, ring.delete | ring; put: virtual_nodes?, handoff?, partitions? |
| ring.join, ring.leave | ring, member; join: weight?, session?, state? |
| ring.ack | ring, member, version, session |
| ring.read; ring.lookup; rings.list | ring, version?; ring, key, n; limit |
| lock.peek; ring.peek | name; ring: as read, with consistency=stale; min_revision? |
| transaction.begin | participants, timeout, decide, session?, votes?, guards?, callbacks? |
| saga.begin | as transaction.begin; ask?, key?, meta?, retention?, and the options |
| transaction.vote | id, participant, vote, result? |
| transaction.commit, .rollback, .retry, .forget; .ack | id; id, participant |
| transaction.read; transactions.list | id, wait?; limit, after?, state? |
| run.begin; run.fail; run.release | as saga.begin; id, participant, error, decision?; as for lock |
| run.claim | prefix, session, owner, id?, wait?, steps? |
| run.step | id, prefix, session, owner, token, participant, vote or decision, result?, next?, … |
| watch.listen | prefix, since? |
| key.put, key.delete | key, if_version? (0: absent); put: value, session?, ttl?, guards? |
| key.read; keys.list | key; prefix, limit, after?, version? |
| keys.commit | operations, conditions?, guards? |
| keys.watch | prefix, last_event_id?, wait: the seconds for which to collect messages |
| etcd.put, .range, .txn | the fields of etcd's request; see `chaos.workloads.driver.etcd` |
| etcd.watch | the fields of its `create_request`, and wait as for keys.watch |
| simple.lock, simple.prepare | key, expire, value |
| simple.unlock, simple.commit | key, value |
| simple.rollback | key, prepared? |
| keyed.open, .begin, .acquire, .release | as for session, transaction and lock |
| native.ring, .ranges; .session | as ring.read; ring, member; id: objects of the client library |
| rights.begin; .role, .identity | identity; name, rules or roles |
| rights.credential; .revoke | name, ttl; id |
| rights.acquire, .release, .read | as for lock |
| rights.transact; .rollback, .transaction | as saga.begin; id: a rollback, and a read |

Every write also accepts `idempotency_key`, and every operation `credential`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from chaos.workloads.driver import etcd

Arguments = dict[str, Any]

_encode = msgspec.json.Encoder().encode


@dataclass(frozen=True)
class Request:
    """An HTTP request.

    Args:
        body: JSON, or empty.
        key: idempotency key.
        credential: bearer credential.
        conditions: further headers, such as If-Match.
        listen: seconds after which the client ends an event stream; 0 for other responses.
        is_etcd: the response has the form of etcd's.
    """

    method: str
    path: str
    body: bytes = b""
    key: str | None = None
    credential: str | None = None
    conditions: dict[str, str] = field(default_factory=dict)
    listen: float = 0.0
    is_etcd: bool = False

    @property
    def headers(self) -> dict[str, str]:
        headers = {"Content-Type": "application/json"} if self.body else {}
        headers |= self.conditions
        if self.credential is not None:
            headers["Authorization"] = f"Bearer {self.credential}"
        return headers if self.key is None else {**headers, "Idempotency-Key": self.key}


def request_for(kind: str, arguments: Arguments) -> Request:
    """Build the request for an operation. Raises KeyError for an unknown kind."""
    arguments = dict(arguments)
    key, credential = arguments.pop("idempotency_key", None), arguments.pop("credential", None)
    request = _KINDS[kind](arguments)
    if key is None and credential is None:
        return request
    return replace(request, key=key, credential=credential)


def _post(path: str, *in_path: str) -> Callable[[Arguments], Request]:
    return _with_body("POST", path, in_path)


def _put(path: str, *in_path: str) -> Callable[[Arguments], Request]:
    return _with_body("PUT", path, in_path)


def _with_body(method: str, path: str, in_path: tuple[str, ...]) -> Callable[[Arguments], Request]:
    def make(arguments: Arguments) -> Request:
        names = [_name(arguments.pop(name)) for name in in_path]
        body = {key: value for key, value in arguments.items() if value is not None}
        return Request(method, path.format(*names), _encode(body))

    return make


def _without_body(method: str, path: str, *in_path: str) -> Callable[[Arguments], Request]:
    def make(arguments: Arguments) -> Request:
        names = [_name(arguments.pop(name)) for name in in_path]
        query = urlencode({key: value for key, value in arguments.items() if value is not None})
        return Request(method, path.format(*names) + (f"?{query}" if query else ""))

    return make


def _stale_read(path: str, in_path: str) -> Callable[[Arguments], Request]:
    read = _without_body("GET", path, in_path)
    return lambda arguments: read({**arguments, "consistency": "stale"})


def _conditional(make: Callable[[Arguments], Request]) -> Callable[[Arguments], Request]:
    def with_condition(arguments: Arguments) -> Request:
        version = arguments.pop("if_version", None)
        condition = {"If-Match": f'"{version}"'} if version else {"If-None-Match": "*"}
        return replace(make(arguments), conditions={} if version is None else condition)

    return with_condition


def _watch_keys(arguments: Arguments) -> Request:
    last_id, wait = arguments.pop("last_event_id", None), arguments.pop("wait")
    conditions = {} if last_id is None else {"Last-Event-ID": last_id}
    path = f"/v1/keys:watch?{urlencode(arguments)}"
    return Request("GET", path, conditions=conditions, listen=wait)


def _etcd(path: str) -> Callable[[Arguments], Request]:
    return lambda arguments: Request("POST", path, _encode(etcd.encoded(arguments)), is_etcd=True)


def _watch_etcd(arguments: Arguments) -> Request:
    wait = arguments.pop("wait")
    return replace(_etcd("/v3/watch")({"create_request": arguments}), listen=wait)


def _name(value: Any) -> str:
    return quote(str(value), safe="")


def _simple_lock(arguments: Arguments) -> Request:
    return Request("GET", f"/lock?{urlencode({'expire': 0, **arguments})}")


def _simple_transaction(arguments: Arguments) -> Request:
    # The default value "0" means rollback.
    return Request("POST", "/transaction", _encode({"expire": 0, "value": "0", **arguments}))


_KINDS: dict[str, Callable[[Arguments], Request]] = {
    "lock.acquire": _post("/v1/locks/{}/acquire", "name"),
    "lock.release": _post("/v1/locks/{}/release", "name"),
    "lock.refresh": _post("/v1/locks/{}/refresh", "name"),
    "lock.check": _post("/v1/locks/{}/check", "name"),
    "lock.read": _without_body("GET", "/v1/locks/{}", "name"),
    "locks.list": _without_body("GET", "/v1/locks"),
    "sharing.acquire": _post("/v1/locks/{}/acquire", "name"),
    "sharing.release": _post("/v1/locks/{}/release", "name"),
    "sharing.read": _without_body("GET", "/v1/locks/{}", "name"),
    "sharing.acquire-all": _post("/v1/locks:acquire"),
    "sharing.release-all": _post("/v1/locks:release"),
    "sharing.cancel": _post("/v1/locks/{}/cancel", "name"),
    "sharing.force": _without_body("DELETE", "/v1/locks/{}", "name"),
    "election.campaign": _post("/v1/elections/{}/campaign", "name"),
    "election.resign": _post("/v1/elections/{}/resign", "name"),
    "election.proclaim": _post("/v1/elections/{}/proclaim", "name"),
    "election.read": _without_body("GET", "/v1/elections/{}", "name"),
    "elections.list": _without_body("GET", "/v1/elections"),
    "once.claim": _post("/v1/once/{}/{}", "name", "slot"),
    "once.read": _without_body("GET", "/v1/once/{}/{}", "name", "slot"),
    "session.open": _post("/v1/sessions"),
    "session.keepalive": _post("/v1/sessions/{}/keepalive", "id"),
    "session.close": _without_body("DELETE", "/v1/sessions/{}", "id"),
    "session.read": _without_body("GET", "/v1/sessions/{}", "id"),
    "sessions.list": _without_body("GET", "/v1/sessions"),
    "lock.peek": _stale_read("/v1/locks/{}", "name"),
    "ring.peek": _stale_read("/v1/rings/{}", "ring"),
    "ring.put": _put("/v1/rings/{}", "ring"),
    "ring.delete": _without_body("DELETE", "/v1/rings/{}", "ring"),
    "ring.join": _put("/v1/rings/{}/members/{}", "ring", "member"),
    "ring.leave": _without_body("DELETE", "/v1/rings/{}/members/{}", "ring", "member"),
    "ring.ack": _post("/v1/rings/{}/members/{}/ack", "ring", "member"),
    "ring.read": _without_body("GET", "/v1/rings/{}", "ring"),
    "ring.lookup": _without_body("GET", "/v1/rings/{}/lookup", "ring"),
    "rings.list": _without_body("GET", "/v1/rings"),
    "transaction.begin": _post("/v1/transactions"),
    "saga.begin": _post("/v1/transactions"),
    "transaction.vote": _post("/v1/transactions/{}/votes", "id"),
    "transaction.commit": _post("/v1/transactions/{}/commit", "id"),
    "transaction.rollback": _post("/v1/transactions/{}/rollback", "id"),
    "transaction.retry": _post("/v1/transactions/{}/retry", "id"),
    "transaction.forget": _post("/v1/transactions/{}/forget", "id"),
    "transaction.ack": _post("/v1/transactions/{}/acks", "id"),
    "transaction.read": _without_body("GET", "/v1/transactions/{}", "id"),
    "transactions.list": _without_body("GET", "/v1/transactions"),
    "run.begin": _post("/v1/runs"),
    "run.claim": _post("/v1/runs:claim"),
    "run.step": _post("/v1/transactions/{}/steps", "id"),
    "run.fail": _post("/v1/transactions/{}/failures", "id"),
    "run.release": _post("/v1/locks/{}/release", "name"),
    "watch.listen": _without_body("GET", "/v1/watch"),
    "key.put": _conditional(_put("/v1/keys/{}", "key")),
    "key.delete": _conditional(_without_body("DELETE", "/v1/keys/{}", "key")),
    "key.read": _without_body("GET", "/v1/keys/{}", "key"),
    "keys.list": _without_body("GET", "/v1/keys"),
    "keys.commit": _post("/v1/keys:commit"),
    "keys.watch": _watch_keys,
    "etcd.put": _etcd("/v3/kv/put"),
    "etcd.range": _etcd("/v3/kv/range"),
    "etcd.txn": _etcd("/v3/kv/txn"),
    "etcd.watch": _watch_etcd,
    "keyed.open": _post("/v1/sessions"),
    "keyed.begin": _post("/v1/transactions"),
    "keyed.acquire": _post("/v1/locks/{}/acquire", "name"),
    "keyed.release": _post("/v1/locks/{}/release", "name"),
    "native.ring": _without_body("GET", "/v1/rings/{}", "ring"),
    "native.ranges": _without_body("GET", "/v1/rings/{}/ranges", "ring"),
    "native.session": _without_body("GET", "/v1/sessions/{}", "id"),
    "rights.begin": _post("/v1/access:begin"),
    "rights.role": _put("/v1/roles/{}", "name"),
    "rights.identity": _put("/v1/identities/{}", "name"),
    "rights.credential": _post("/v1/identities/{}/credentials", "name"),
    "rights.revoke": _without_body("DELETE", "/v1/credentials/{}", "id"),
    "rights.acquire": _post("/v1/locks/{}/acquire", "name"),
    "rights.release": _post("/v1/locks/{}/release", "name"),
    "rights.read": _without_body("GET", "/v1/locks/{}", "name"),
    "rights.transact": _post("/v1/transactions"),
    "rights.rollback": _post("/v1/transactions/{}/rollback", "id"),
    "rights.transaction": _without_body("GET", "/v1/transactions/{}", "id"),
    "simple.lock": _simple_lock,
    "simple.unlock": _simple_lock,
    "simple.prepare": _simple_transaction,
    "simple.commit": _simple_transaction,
    "simple.rollback": _simple_transaction,
}
KINDS = frozenset(_KINDS)
