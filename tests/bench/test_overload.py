"""Real nodes under overload. The benchmark `overload` measures their rate and latency."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from bench.scenarios.overload import Measured, measure, sustained
from bench.systems.nodes import fetch_json, running
from bench.systems.raftcoord import NO_OVERLOAD_CONTROL, Raftcoord

TIMES = 3
CALM = "[raft]\nelection_timeout = 3\n"
"""Prevents elections caused by other load on the machine."""


def loaded(folder: Path, more: str) -> Measured:
    """Overload a cluster, and check that sessions and the leader survive."""
    system = Raftcoord(folder, CALM + more)
    with running([system]):
        leader, _ = system.roles()
        rate = sustained(leader, 2.0)
        term = fetch_json("GET", leader.port, "/v1/status")["term"]
        errors = Counter[str]()
        (found,) = asyncio.run(measure(leader, [TIMES * rate], 3.0, errors))
        assert not [error for error in errors if error.startswith("a session")]
        assert system.roles()[0] is leader
        assert fetch_json("GET", leader.port, "/v1/status")["term"] == term
    return found


@pytest.mark.slow
def test_overload_is_rejected_and_sessions_and_leader_survive(tmp_path: Path) -> None:
    found, without = (
        loaded(tmp_path / "with", ""),
        loaded(tmp_path / "without", NO_OVERLOAD_CONTROL),
    )
    assert found.seen.refused
    assert found.seen.served
    assert not without.seen.refused
