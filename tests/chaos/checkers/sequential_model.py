"""Sequential model of a cluster, for generating valid histories. Requests take effect
atomically."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from chaos.history import SECOND
from raftcoord.hashring import HashRing


class ModelResponse(NamedTuple):
    """A response. `slug` is None on success."""

    revision: int
    slug: str | None
    answer: dict[str, Any]


Respond = Callable[[ModelResponse], None]


@dataclass
class _Grant:
    owner: str
    token: int
    ttl: float
    until: int


@dataclass
class _Lock:
    grant: _Grant | None = None
    queue: list[tuple[dict[str, Any], Respond]] = field(default_factory=list)


@dataclass
class _Transaction:
    votes: dict[str, str | None]
    acked: dict[str, bool]
    auto: bool
    decision: str | None = None
    reason: str | None = None

    @property
    def state(self) -> str:
        if self.decision is None:
            return "open"
        if all(self.acked.values()):
            return "finished"
        return {"commit": "committed", "abort": "aborted"}[self.decision]


@dataclass
class _Prepared:
    value: str
    number: int
    state: str = "prepared"


class Cluster:
    """The model. `at(time, callback)` schedules a callback; the caller keeps `now` current."""

    def __init__(self, at: Callable[[int, Callable[[], None]], None]) -> None:
        self.now = 0
        self._at = at
        self._revision = 0
        self._tokens = 0
        self._numbers = 0
        self._locks: dict[str, _Lock] = {}
        self._rings: dict[str, tuple[int, dict[str, float]]] = {}
        self._transactions: dict[int, _Transaction] = {}
        self._prepared: dict[str, _Prepared] = {}
        self._values: dict[tuple[str, str], _Prepared] = {}

    def do(self, kind: str, request: dict[str, Any], respond: Respond) -> None:
        """Execute a request."""
        word = kind.replace(".", "_")
        if kind not in ("lock.read", "lock.check", "ring.read", "ring.lookup", "transaction.read"):
            self._revision += 1
        slug, answer = getattr(self, f"_{word}")(request, respond)
        if answer is not None:
            respond(ModelResponse(self._revision, slug, answer))

    # Locks.

    def _lock(self, name: str) -> _Lock:
        return self._locks.setdefault(name, _Lock())

    def _lock_acquire(self, request: dict[str, Any], respond: Respond) -> Any:
        lock = self._lock(request["name"])
        if lock.grant is not None and lock.grant.owner == request["owner"]:
            return "already-held", {"grant": self._grant_json(lock.grant)}
        if lock.grant is None:
            return None, self._grant(lock, request)
        if request.get("wait"):
            waiting = (request, respond)
            lock.queue.append(waiting)
            self._at(
                self.now + int(request["wait"] * SECOND), lambda: self._wait_over(lock, waiting)
            )
            return None, None
        return "lock-held", self._held(lock)

    def _held(self, lock: _Lock) -> dict[str, Any]:
        assert lock.grant is not None
        return {"holders": [{"owner": lock.grant.owner}], "reason": "held"}

    def _wait_over(self, lock: _Lock, waiting: tuple[dict[str, Any], Respond]) -> None:
        if any(other is waiting for other in lock.queue):
            lock.queue = [other for other in lock.queue if other is not waiting]
            self._revision += 1
            waiting[1](ModelResponse(self._revision, "lock-held", self._held(lock)))

    def _grant(self, lock: _Lock, request: dict[str, Any]) -> dict[str, Any]:
        self._tokens += 1
        until = self.now + int(request["ttl"] * SECOND)
        grant = lock.grant = _Grant(request["owner"], self._tokens, request["ttl"], until)
        self._at(until, lambda: self._expire(lock, grant, until))
        return {
            "token": grant.token,
            "holder": {"owner": grant.owner},
            "expires_in": grant.ttl,
        }

    def _expire(self, lock: _Lock, grant: _Grant, until: int) -> None:
        if lock.grant is grant and grant.until == until:
            self._revision += 1
            self._free(lock)

    def _free(self, lock: _Lock) -> None:
        lock.grant = None
        while lock.queue and lock.grant is None:
            request, respond = lock.queue.pop(0)
            respond(ModelResponse(self._revision, None, self._grant(lock, request)))

    def _own_grant(self, request: dict[str, Any]) -> _Grant | None:
        grant = self._lock(request["name"]).grant
        mine = grant is not None and (grant.owner, grant.token) == (
            request["owner"],
            request["token"],
        )
        return grant if mine else None

    def _lock_release(self, request: dict[str, Any], respond: Respond) -> Any:
        if self._own_grant(request) is None:
            return "not-holder", {}
        respond(ModelResponse(self._revision, None, {"token": request["token"]}))
        self._free(self._lock(request["name"]))
        return None, None

    def _lock_refresh(self, request: dict[str, Any], respond: Respond) -> Any:
        grant = self._own_grant(request)
        if grant is None:
            return "not-holder", {}
        until = grant.until = self.now + int(grant.ttl * SECOND)
        self._at(until, lambda: self._expire(self._lock(request["name"]), grant, until))
        return None, {"token": grant.token, "expires_in": grant.ttl}

    def _grant_json(self, grant: _Grant) -> dict[str, Any]:
        left = (grant.until - self.now) / SECOND
        return {"owner": grant.owner, "token": grant.token, "expires_in": left}

    def _lock_read(self, request: dict[str, Any], respond: Respond) -> Any:
        lock = self._lock(request["name"])
        holders = [] if lock.grant is None else [self._grant_json(lock.grant)]
        return None, {"holders": holders, "queue": len(lock.queue)}

    def _lock_check(self, request: dict[str, Any], respond: Respond) -> Any:
        grant = self._lock(request["name"]).grant
        if grant is None or grant.token != request["token"]:
            return None, {"holds": False}
        return None, {"holds": True, "holder": self._grant_json(grant)}

    # Rings.

    def _ring_join(self, request: dict[str, Any], respond: Respond) -> Any:
        version, members = self._rings.get(request["ring"], (0, {}))
        changed = members.get(request["member"]) != request["weight"]
        if changed:
            version, members = version + 1, {**members, request["member"]: request["weight"]}
            self._rings[request["ring"]] = version, members
        return None, {"version": version, "changed": changed}

    def _ring_leave(self, request: dict[str, Any], respond: Respond) -> Any:
        if request["ring"] not in self._rings:
            return "unknown-ring", {}
        version, members = self._rings[request["ring"]]
        changed = request["member"] in members
        if changed:
            rest = {name: weight for name, weight in members.items() if name != request["member"]}
            version, members = self._rings[request["ring"]] = version + 1, rest
        return None, {"version": version, "changed": changed}

    def _ring_read(self, request: dict[str, Any], respond: Respond) -> Any:
        if request["ring"] not in self._rings:
            return "unknown-ring", {}
        version, members = self._rings[request["ring"]]
        shown = [{"id": name, "weight": weight} for name, weight in members.items()]
        return None, {"version": version, "members": shown, "virtual_nodes": 128}

    def _ring_lookup(self, request: dict[str, Any], respond: Respond) -> Any:
        if request["ring"] not in self._rings:
            return "unknown-ring", {}
        version, members = self._rings[request["ring"]]
        found = HashRing(members).lookup(request["key"], request["n"])
        return None, {"version": version, "members": found}

    # Transactions.

    def _transaction_begin(self, request: dict[str, Any], respond: Respond) -> Any:
        self._numbers += 1
        names, number = request["participants"], self._numbers
        txn = _Transaction(
            dict.fromkeys(names), dict.fromkeys(names, False), request["decide"] == "auto"
        )
        self._transactions[number] = txn
        self._at(self.now + int(request["timeout"] * SECOND), lambda: self._time_out(txn))
        return None, self._transaction_json(number, txn)

    def _time_out(self, txn: _Transaction) -> None:
        if txn.decision is None:
            self._revision += 1
            txn.decision, txn.reason = "abort", "timeout"

    def _transaction_json(self, number: int, txn: _Transaction) -> dict[str, Any]:
        shown = {"id": number, "state": txn.state, "decision": txn.decision}
        return shown if txn.reason is None else {**shown, "reason": txn.reason}

    def _transaction_vote(self, request: dict[str, Any], respond: Respond) -> Any:
        number, name, vote = request["id"], request["participant"], request["vote"]
        txn = self._transactions[number]
        if txn.decision == "abort" and txn.acked[name]:
            return "transaction-decided", self._transaction_json(number, txn)
        if txn.votes[name] != vote:
            if txn.decision is not None:
                return "transaction-decided", self._transaction_json(number, txn)
            if txn.votes[name] is not None:
                return "vote-conflict", {"participant": name, "vote": txn.votes[name]}
            txn.votes[name] = vote
            if vote == "abort":
                txn.decision, txn.reason = "abort", "vote"
            elif txn.auto and None not in txn.votes.values():
                txn.decision = "commit"
        return None, self._transaction_json(number, txn)

    def _transaction_commit(self, request: dict[str, Any], respond: Respond) -> Any:
        txn = self._transactions[request["id"]]
        missing = [name for name, vote in txn.votes.items() if vote is None]
        if txn.decision is None and missing:
            return "votes-missing", {"missing": missing}
        if txn.decision is None:
            txn.decision = "commit"
        slug = None if txn.decision == "commit" else "transaction-decided"
        return slug, self._transaction_json(request["id"], txn)

    def _transaction_rollback(self, request: dict[str, Any], respond: Respond) -> Any:
        txn = self._transactions[request["id"]]
        if txn.decision is None:
            txn.decision, txn.reason = "abort", "rollback"
        slug = None if txn.decision == "abort" else "transaction-decided"
        return slug, self._transaction_json(request["id"], txn)

    def _transaction_ack(self, request: dict[str, Any], respond: Respond) -> Any:
        txn = self._transactions[request["id"]]
        if txn.decision is None:
            return "transaction-open", {"id": request["id"], "state": "open"}
        txn.acked[request["participant"]] = True
        return None, self._transaction_json(request["id"], txn)

    def _transaction_read(self, request: dict[str, Any], respond: Respond) -> Any:
        txn = self._transactions[request["id"]]
        participants = {
            name: {"vote": vote, "acked": txn.acked[name]} for name, vote in txn.votes.items()
        }
        return None, {**self._transaction_json(request["id"], txn), "participants": participants}

    # The simple protocol.

    def _simple_prepare(self, request: dict[str, Any], respond: Respond) -> Any:
        key = request["key"]
        present = self._prepared.get(key)
        if present is not None and present.state == "prepared":
            return "already-prepared", {"transaction": present.number, "state": "prepared"}
        self._numbers += 1
        prepared = self._prepared[key] = _Prepared(request["value"], self._numbers)
        self._values[key, prepared.value] = prepared
        self._at(self.now + int(request["expire"] * SECOND), lambda: self._drop(prepared))
        return None, {"transaction": prepared.number, "state": "prepared"}

    def _drop(self, prepared: _Prepared) -> None:
        if prepared.state == "prepared":
            self._revision += 1
            prepared.state = "aborted"

    def _simple_commit(self, request: dict[str, Any], respond: Respond) -> Any:
        return self._decide(request["key"], request["value"], "committed")

    def _simple_rollback(self, request: dict[str, Any], respond: Respond) -> Any:
        return self._decide(request["key"], request["prepared"], "aborted")

    def _decide(self, key: str, value: str, state: str) -> Any:
        prepared = self._values[key, value]
        if prepared.state == "prepared":
            prepared.state = state
        slug = None if prepared.state == state else "transaction-decided"
        return slug, {"transaction": prepared.number, "state": prepared.state}
