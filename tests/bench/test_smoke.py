"""`bench --smoke` accepts today's costs and notices a doubled one.

The tests replace processor time by the number of function calls, which neither the interpreter's
speed nor other programs on the machine change.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bench import smoke
from bench.smoke import LOOKUP, MACHINE, Check, applied, judge, looked_up
from bench.systems.raftcoord import Raftcoord
from raftcoord.machine import Machine


class Twice(Machine):
    """State machine that applies each entry to a second one as well."""

    def __init__(self) -> None:
        super().__init__()
        self._other = Machine()

    def apply(self, *entry: Any) -> Any:
        self._other.apply(*entry)
        return super().apply(*entry)


@pytest.fixture
def _calls_for_seconds(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let `bench.smoke` measure function calls, on a twentieth of the work."""
    calls = 0

    def count(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    monkeypatch.setattr(smoke, "process_time", lambda: calls)
    monkeypatch.setattr(smoke, "OPERATIONS", smoke.OPERATIONS // 20)
    monkeypatch.setattr(smoke, "ROUNDS", 2)
    monkeypatch.setattr(smoke.calibrate, "__defaults__", (smoke.UNITS // 20,))
    before = sys.getprofile()
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(before)


@pytest.mark.usefixtures("_calls_for_seconds")
@pytest.mark.parametrize(
    ("check", "doubled"),
    [
        (MACHINE, lambda: applied(Twice)),
        (LOOKUP, lambda: looked_up() + looked_up()),
    ],
    ids=["machine", "lookup"],
)
def test_a_doubled_cost_is_noticed(check: Check, doubled: Any) -> None:
    usual = check.units()
    limited = replace(check, limit=1.4 * usual)
    said: list[str] = []
    assert not judge(limited, said.append)
    assert judge(replace(limited, cost=doubled), said.append)
    assert [line.rpartition(": ")[2] for line in said] == ["fine", "TOO MUCH"]


class Slowed(Raftcoord):
    """Nodes of `tests.bench.slow_node`."""

    def _command(self, name: str, *more: str) -> list[str]:
        _, _, _, *rest = super()._command(name, *more)
        return [sys.executable, "-m", "tests.bench.slow_node", *rest]


@pytest.mark.slow
def test_our_nodes_pass_the_smoke_check(tmp_path: Path) -> None:
    said: list[str] = []
    assert smoke.smoke(tmp_path, said.append) == 0, said
    for request in ("lock+unlock over HTTP", "read", "transaction", "idempotency keys"):
        assert any(request in line for line in said)


@pytest.mark.slow
def test_slow_nodes_fail_the_smoke_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(smoke, "ROUNDS", 1)
    said: list[str] = []
    assert smoke.smoke(tmp_path, said.append, Slowed) == 1, said
    (plain,) = (line for line in said if line.startswith("a lock+unlock over HTTP"))
    assert plain.endswith("TOO MUCH")
