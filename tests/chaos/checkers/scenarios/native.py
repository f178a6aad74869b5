"""Histories of the workload `native`: what the blocking client has told its program."""

from __future__ import annotations

from chaos.history import History, Operation
from tests.chaos.checkers.histories import acquire, fault, history, op

WRITE = acquire(0, 1, "a", 1)


def call(kind: str, seconds: float, error: str | None = None, **options: float) -> Operation:
    given = {"wait": 0.0, "retry_timeout": 10.0} | options
    return op(1, 1 + seconds, "native.call", answer={"error": error}, call=kind, **given)


def lost(ttl: float) -> Operation:
    return op(20, 22, "native.hold", answer={"lost": True}, name="native/1", token=1, ttl=ttl)


def during(name: str, operation: Operation) -> History:
    return history(WRITE, operation, faults=[fault(8, "begin", name), fault(21, "end", name)])


VALID = {
    "a wait times out": [WRITE, call("acquire", 4.0, "LockTimeout", wait=4.0)],
    "a release outlasts request_timeout": [WRITE, call("release", 12.0, request_timeout=2.0)],
    "a paused client returns late": during("pause-client", call("acquire", 21.0)),
    "a short lease ends in a failover": during("pause-leader", lost(2.0)),
    "a lease ends while all nodes are paused": during("pause-all", lost(15.0)),
    "a clean-up waits for the end of a fault": during("pause-all", op(9, 30, "native.leftover")),
}

INVALID = {
    "client breaks its contract": {
        "an acquire raises Deadlock": [WRITE, call("acquire", 0.1, "Deadlock")],
        "election.run raises Unavailable": [WRITE, call("run", 10.0, "Unavailable")],
        "a block's end raises Unavailable": [WRITE, call("release", 10.0, "Unavailable")],
        "a wait times out early": [WRITE, call("acquire", 1.0, "LockTimeout", wait=4.0)],
        "a mirror ignores request_timeout": [WRITE, call("open mirror", 10, request_timeout=2.0)],
    },
    "client loses a lease": {"a lease ends in a failover": during("pause-leader", lost(15.0))},
    "client leaves a grant behind": {"a grant stays": [WRITE, op(1, 30, "native.leftover")]},
}
