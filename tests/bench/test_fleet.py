"""Imitated holders send what the client sends, and report a lost lease."""

import asyncio
import signal

import pytest

from bench import fleet
from bench.systems.nodes import running
from bench.systems.raftcoord import Raftcoord
from tests.cluster.harness import CALM


@pytest.mark.slow
@pytest.mark.parametrize("has_majority", [True, False])
def test_leases_survive_the_leader_only_with_a_majority(has_majority, tmp_path, monkeypatch):
    with running([system := Raftcoord(tmp_path / "nodes", CALM)]):
        roles = system.roles()
        monkeypatch.setattr(system, "roles", lambda: roles)
        if not has_majority:
            roles[1][0].child.kill()
        found = asyncio.run(fleet.measure(system, 20, 15, 4, signal.SIGKILL))
    assert found.idle.keys() - {"ping"} == {"keepalive"}  # a slow response causes a ping
    assert found.failover["handshake"] >= 20
    assert found.lost == (0 if has_majority else 20)
