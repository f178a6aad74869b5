"""Builders for hand-written histories, with times in seconds."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from itertools import count
from typing import Any

from chaos import checkers
from chaos.checkers import Violation
from chaos.history import FOREVER, SECOND, Fault, History, Operation, Outcome
from raftcoord.server.flow.shared_limit import too_many_waiters
from raftcoord.server.gateway.outcomes import too_many

NODES = ("n1", "n2", "n3")
_OVERLOADED: dict[str, Any] = {"slug": "overloaded", "status": 503}
TOO_MANY_WAITERS = {**_OVERLOADED, "answer": {"detail": too_many_waiters().detail}}
"""Arguments of `op` for a rejection at a node's limit on waiters."""
TOO_MANY_PENDING = {**_OVERLOADED, "answer": {"detail": too_many().detail}}
"""Arguments of `op` for a rejection of a request that a busy node has not sent."""
_numbers = count(1)


def op(
    begin: float,
    end: float | None,
    kind: str,
    outcome: Outcome = "ok",
    *,
    by: str = "a",
    node: str = "n1",
    slug: str | None = None,
    revision: int | None = None,
    answer: dict[str, Any] | None = None,
    status: int | None = None,
    **arguments: Any,
) -> Operation:
    """Build an operation; `end=None` gives it an unknown outcome."""
    settled: Outcome = "unknown" if end is None else "refused" if slug else outcome
    if status is None and settled != "unknown":
        status = 409 if slug else 200
    return Operation(
        f"{by}-{next(_numbers)}",
        by,
        node,
        kind,
        {key: value for key, value in arguments.items() if value is not None},
        int(begin * SECOND),
        FOREVER if end is None else int(end * SECOND),
        settled,
        status,
        slug,
        revision,
        answer or {},
    )


def history(*operations: Operation, faults: Iterable[Fault] = (), **run: Any) -> History:
    """Build a history; `run` holds the parameters of the run."""
    ordered = sorted(operations, key=lambda item: (item.begin, item.id))
    return History(tuple(ordered), tuple(faults), NODES, run)


def fault(at: float, what: str, name: str, *nodes: str, number: int = 1) -> Fault:
    return Fault(int(at * SECOND), what, number, nodes, name)


def violations(checked: History) -> list[Violation]:
    """Return the violations from all checkers, which must decide every object."""
    verdict = checkers.check_history(checked)
    assert verdict.undecided == {}
    return [violation for found in verdict.violations.values() for violation in found]


def holder(owner: str, token: int | None = None, session: int | None = None) -> dict[str, Any]:
    shown = {"owner": owner, "token": token, "session": session}
    return {key: value for key, value in shown.items() if value is not None}


def acquire(
    begin: float,
    end: float | None,
    owner: str,
    token: int | None = None,
    *,
    lock: str = "L",
    ttl: float | None = 10.0,
    **more: Any,
) -> Operation:
    """Build an acquire that is granted `token`, rejected with `slug`, or has no `end`."""
    answer = more.pop("answer", None)
    if token is not None:
        answer = {"token": token, "holder": holder(owner), "expires_in": more.pop("got", ttl)}
    return op(
        begin, end, "lock.acquire", by=owner, name=lock, owner=owner, ttl=ttl, answer=answer, **more
    )


def release(
    begin: float, end: float | None, owner: str, token: int, *, lock: str = "L", **more: Any
) -> Operation:
    return op(begin, end, "lock.release", by=owner, name=lock, owner=owner, token=token, **more)


def refresh(
    begin: float, end: float | None, owner: str, token: int, *, lock: str = "L", **more: Any
) -> Operation:
    return op(begin, end, "lock.refresh", by=owner, name=lock, owner=owner, token=token, **more)


def check(begin: float, end: float, token: int, holds: bool, *, lock: str = "L") -> Operation:
    return op(begin, end, "lock.check", by="z", name=lock, token=token, answer={"holds": holds})


def read(
    begin: float, end: float, *holders: dict[str, Any], lock: str = "L", **more: Any
) -> Operation:
    answer = {"holders": list(holders), "queue": 0}
    return op(begin, end, "lock.read", by="z", name=lock, answer=answer, **more)


def refused(begin: float, end: float, owner: str, *holders: Any, **more: Any) -> Operation:
    """Build an acquire that is rejected because of these holders."""
    return acquire(begin, end, owner, slug="lock-held", answer={"holders": list(holders)}, **more)


def keyed(item: Operation) -> Operation:
    """Give a lock request an idempotency key, which is the same for each owner and kind."""
    kind = item.kind.replace("lock.", "keyed.")
    key = f"{kind} {item.arguments['owner']}"
    return replace(item, kind=kind, arguments={**item.arguments, "idempotency_key": key})


def opened(begin: float, end: float, session: int, ttl: float = 10.0) -> Operation:
    return op(begin, end, "session.open", ttl=ttl, answer={"id": session})


def closed(begin: float, end: float | None, session: int, **more: Any) -> Operation:
    return op(begin, end, "session.close", id=session, **more)


def writes(since: float = 0, until: float = 30) -> list[Operation]:
    """Build a steady stream of accepted writes, which proves that cluster time advances."""
    times = [since + number / 5 for number in range(int((until - since) * 5))]
    return [acquire(at, at + 0.01, "w", 1, lock=f"W{at}", ttl=1_000.0) for at in times]
