"""Imitated holders send what the client sends, and the fleet's benchmark judges them correctly."""

import re
import signal
import ssl
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from bench import fleet, folders
from bench.load import fleet_processes
from bench.load.fleet_processes import Census
from bench.load.imitation.key_exchange import negotiated_group
from bench.load.imitation.nodes import Fleet
from bench.report.fleet_phase import Phase, Reading
from bench.systems.nodes import running
from bench.systems.raftcoord import Raftcoord
from bench.systems.tls import TlsRaftcoord
from tests.cluster.harness import CALM

HOLDERS = 20
WITHOUT_STANDBYS = Fleet(15, has_standbys=False)


@contextmanager
def started(system, holders):
    with running([system]), closing(fleet.Run(system, holders, HOLDERS)) as run:
        start = run.start()
        assert (start.end.holding, start.failures) == (HOLDERS, [])
        yield run


@pytest.mark.slow
@pytest.mark.parametrize("has_majority", [True, False])
def test_leases_survive_the_leader_only_with_a_majority(has_majority, tmp_path, monkeypatch):
    monkeypatch.setattr(fleet_processes, "PER_PROCESS", HOLDERS // 2)
    with started(Raftcoord(tmp_path / "nodes", CALM), WITHOUT_STANDBYS) as run:
        leader, follower, _ = run.nodes
        assert run.idle(4).sent.keys() - {"ping"} == {"keepalive"}  # a slow response causes a ping
        if not has_majority:
            follower.child.signal(signal.SIGSTOP)
        failover = run.fail(leader, signal.SIGKILL, 0)
    assert failover.lost == (0 if has_majority else HOLDERS)
    assert ("FAILED" in failover.describe()) != has_majority
    assert bool(failover.elections) == has_majority
    assert failover.sent["handshake"] >= HOLDERS


@pytest.mark.slow
def test_holders_with_standbys_and_tls_fail_over_without_a_handshake(tmp_path):
    holders = Fleet(15, first_delay=(0, 0), spread=(600, 600))
    with started(TlsRaftcoord(tmp_path / "nodes", CALM), holders) as run:
        failover = run.fail(run.nodes[0], signal.SIGKILL, 0)
    assert (failover.lost, failover.sent["handshake"]) == (0, 0)


@pytest.mark.slow
def test_holders_move_when_asked_in_a_rolling_restart(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(fleet, "DATA", tmp_path)
    monkeypatch.setattr(folders, "in_memory", lambda kind: False)
    monkeypatch.setattr(fleet, "TlsRaftcoord", lambda folder: TlsRaftcoord(folder, CALM))
    assert fleet.main([str(HOLDERS), "--tls", "--rolling", "--no-standby", "--seconds", "1"]) == 0
    report, progress = capsys.readouterr()
    assert re.search(r"key exchange: (X25519|P-)", report)
    assert progress.count("with status 0") == 3
    assert int(re.findall(r"'readyz': (\d+)", report)[-1]) >= HOLDERS


@pytest.mark.slow
def test_the_reported_group_is_the_one_that_the_handshake_uses(tmp_path):
    with running([system := TlsRaftcoord(tmp_path / "nodes")]):
        for curve, name in (("prime256v1", "P-256"), ("secp384r1", "P-384")):
            context = ssl.create_default_context(cafile=system.ca)
            context.set_ecdh_curve(curve)
            assert negotiated_group(system.nodes[0].port, context) == name


@pytest.mark.parametrize(
    ("lag", "generator", "machine", "reason"),
    [
        (0.9, 0.8, 80, None),
        (1.0, 0.1, 10, "late"),
        (0.0, 0.95, 50, "filled a core for 4 s"),
        (0.0, 0.5, 95, "cores were full for 4 s"),
    ],
)
def test_a_late_or_busy_generator_is_a_limit_even_in_a_long_calm_phase(
    lag, generator, machine, reason
):
    def reading(at, busy_seconds):
        census = Census(1, 0, 1, 1, Counter(), (0, generator * busy_seconds), 10, lag)
        return Reading(at, census, nodes=[0, 0, 0], machine=(machine * busy_seconds, 100 * at))

    found = Phase("start", [reading(0, 0), reading(4, 4), reading(100, 4)]).generator_limit()
    assert found is None if reason is None else reason in found
