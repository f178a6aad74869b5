"""Tests of the watch checker."""

from typing import Any

import pytest

from chaos.checkers.resources import watches
from chaos.history import Operation
from tests.chaos.checkers.histories import Scenario, history, op

ALIKE = "watchers disagree"
ORDER = "watch events repeated or out of order"
GRANTS = "grant not delivered exactly once"


def granted(revision: int, name: str, token: int) -> dict[str, Any]:
    data = {"token": token, "owner": "a"}
    event = {"kind": "lock.granted", "path": f"locks/{name}", "data": data}
    return {"revision": revision, "events": [event]}


def listen(since: int, seen: int, *told: dict[str, Any], prefix: str = "locks/") -> Operation:
    answer = {"since": since, "seen": seen, "told": list(told)}
    return op(5, 6, "watch.listen", prefix=prefix, since=since, answer=answer)


def acquire(begin: float, name: str, token: int, revision: int) -> Operation:
    answer = {"token": token}
    return op(begin, begin + 0.5, "lock.acquire", name=name, revision=revision, answer=answer)


def broken(*operations: Operation) -> set[str]:
    return {finding.rule for finding in watches.check(history(*operations))}


VALID: dict[str, Scenario] = {
    "a watch resumes after another": lambda: [
        acquire(0, "x", 1, 3),
        acquire(1, "y", 2, 7),
        listen(0, 5, granted(3, "x", 1)),
        listen(5, 9, granted(7, "y", 2)),
    ],
    "prefixes leave out": lambda: [
        listen(0, 9, granted(3, "x", 1), granted(7, "y", 2)),
        listen(0, 9, granted(7, "y", 2), prefix="locks/y"),
        listen(4, 6),
    ],
    "an answer may come from a later entry than its grant": lambda: [
        acquire(0, "x", 1, 3),
        acquire(1, "x", 2, 9),
        listen(3, 9, granted(6, "x", 2)),
        listen(7, 9),
    ],
}

INVALID: dict[str, tuple[str, Scenario]] = {
    "delivered twice": (ORDER, lambda: [listen(0, 9, granted(3, "x", 1), granted(3, "x", 1))]),
    "delivered again after resuming": (ORDER, lambda: [listen(3, 9, granted(3, "x", 1))]),
    "delivered too early": (ORDER, lambda: [listen(0, 2, granted(3, "x", 1))]),
    "one watcher misses an event": (
        ALIKE,
        lambda: [listen(0, 9, granted(3, "x", 1)), listen(2, 9)],
    ),
    "different events": (
        ALIKE,
        lambda: [listen(0, 9, granted(3, "x", 1)), listen(0, 9, granted(3, "x", 2))],
    ),
    "a grant is never delivered": (
        GRANTS,
        lambda: [acquire(0, "x", 1, 3), acquire(1, "x", 2, 9), listen(3, 9)],
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_valid_history_is_accepted(name: str) -> None:
    assert broken(*VALID[name]()) == set()


@pytest.mark.parametrize("name", INVALID)
def test_invalid_history_is_rejected(name: str) -> None:
    rule, scenario = INVALID[name]
    assert rule in broken(*scenario())
