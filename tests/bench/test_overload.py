"""The overload scenario counts and judges correctly, whatever the speed of the machine."""

import asyncio
import math
from contextlib import closing
from pathlib import Path

import pytest
from msgspec import structs

from bench import folders
from bench.load import holders
from bench.load.busy_grpc import BusyProgram
from bench.load.dialects import RaftcoordDialect
from bench.load.flood import Flood, Window
from bench.load.holders import Holder
from bench.main import main
from bench.report.pages import fill
from bench.report.results import OURS, Figure, Sample, read
from bench.scenarios import overload
from bench.scenarios.overload import Load, losses, summarize
from bench.scenarios.production import WITH_TLS
from bench.scenarios.scenario import Plan
from bench.systems import KINDS
from bench.systems.raftcoord import Raftcoord
from bench.systems.tls import TlsRaftcoord
from tests.bench.samples import results
from tests.bench.stub import HANG_UP, SILENCE, LockServer, response
from tests.server.grpc.harness import serving
from tests.server.harness import in_loop

GOOD = Sample(800, of_capacity=0.8, keepalive_p99=999, lost_kept=0, lost_new=0, elections=0)
OK, GONE = response(200, {"id": 1}), response(404, {"type": "not-found"})
PATIENT = "[raft]\nelection_timeout = 3\n"
REJECTED = response(503, {"type": "overloaded"})


def dialect(port: int) -> RaftcoordDialect:
    return RaftcoordDialect(f"127.0.0.1:{port}", "test", ttl=30)


@pytest.mark.parametrize(
    ("field", "error"),
    [("lost_kept", "kept connection"), ("lost_new", "new connections"), ("elections", "election")],
)
def test_a_lost_lease_or_an_election_is_an_error(field: str, error: str) -> None:
    assert losses(GOOD) == {}
    assert [error in text for text in losses(structs.replace(GOOD, **{field: 1}))] == [True]


def test_low_goodput_and_slow_keepalives_are_no_errors() -> None:
    assert losses(structs.replace(GOOD, of_capacity=0.01, keepalive_p99=2_900)) == {}


def test_beside_impatient_callers_only_a_kept_connection_must_keep_its_lease() -> None:
    assert losses(structs.replace(GOOD, lost_new=1), callers_reconnect=True) == {}
    assert losses(structs.replace(GOOD, lost_kept=1), callers_reconnect=True) != {}


@pytest.mark.parametrize("keeps_connection", [True, False])
@pytest.mark.parametrize(
    ("responses", "latencies", "lost"),
    [
        pytest.param([(14, OK)] * 3, [14] * 3, False, id="renewed beyond the first ttl"),
        pytest.param([(29, OK)], [29], False, id="just in time"),
        pytest.param([(30, OK)], [30], True, id="confirmed too late"),
        pytest.param([(20, OK), (10, OK)], [20, 10], True, id="ttl counts from sending"),
        pytest.param([(1, REJECTED), (1, HANG_UP), (1, OK)], [3], False, id="retried"),
        pytest.param([(10, GONE)] * 3, [30], True, id="expired on the node"),
    ],
)
def test_a_lease_is_lost_after_a_ttl_without_a_confirmed_renewal(
    responses: list[tuple[int, bytes]],
    latencies: list[int],
    lost: bool,
    keeps_connection: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = 0
    monkeypatch.setattr(holders, "monotonic", lambda: now)
    monkeypatch.setattr(holders, "RETRY", 0)

    def respond(path: str, number: int) -> bytes:
        nonlocal now
        seconds, answer = [(0, OK), *responses][number]
        now += seconds
        return answer

    async def hold() -> Holder:
        async with LockServer(respond) as server:
            holder = Holder(dialect(server.port), keeps_connection)
            await asyncio.to_thread(holder.acquire)
            for _ in latencies:
                await asyncio.to_thread(holder.renew)
            holder.disconnect()
        assert (server.connections < len(server.heads)) == keeps_connection
        return holder

    holder = asyncio.run(hold())
    assert holder.latencies == latencies
    sample = summarize(4, Window(seconds=2, served=[0.1] * 8), [holder], elections=0)
    assert (sample.lost_kept, sample.lost_new) == ((lost, 0) if keeps_connection else (0, lost))
    assert (sample.value, sample.of_capacity) == (2, 0.5)


async def flood_until(server: LockServer, requests: int, patience: float) -> list[Window]:
    """Run one caller until the server has received this many requests."""
    windows = []
    async with server, asyncio.timeout(30):
        with closing(Flood(dialect(server.port), patience=patience)) as flood:
            await flood.connect(1)
            while server.requests.total() < requests:
                windows.append(await flood.run(0.01))
    return windows


def test_a_caller_continues_after_failures_and_counts_only_successes_as_served() -> None:
    script = [REJECTED, None, REJECTED, GONE, None, None, SILENCE]
    server = LockServer(lambda path, number: script[number])
    windows = asyncio.run(flood_until(server, len(script), math.inf))
    assert sum(len(window.served) for window in windows) == 3
    assert sum(window.rejected for window in windows) == 2
    assert sum(window.errors.total() for window in windows) == 1
    assert server.connections == 1


def test_an_impatient_caller_reconnects_and_takes_another_lock() -> None:
    server = LockServer(lambda path, number: SILENCE)
    asyncio.run(flood_until(server, 3, patience=0.01))
    assert server.connections >= len(set(server.heads)) >= 3


def test_the_manual_shows_zero_goodput_and_the_losses_of_the_worst_round(tmp_path: Path) -> None:
    samples = [structs.replace(GOOD, of_capacity=0, lost_new=lost) for lost in (0, 5, 0)]
    page = tmp_path / "page.md"
    page.write_text("<!-- bench: overload -->\n<!-- /bench -->")
    fill(page, results(Figure("overload", "storm", OURS, "locks/s", True, samples)))
    assert "| storm | raftcoord | 800 | 0% | 1,000 | 0 | 5 | 0 |" in page.read_text()


@in_loop
async def test_a_grpc_program_loses_a_lease_that_the_node_has_ended() -> None:
    stop = asyncio.Event()
    stop.set()
    async with serving() as (server, client):
        with closing((program := BusyProgram(ttl=2)).connection):
            await program.connection.connect(("127.0.0.1", server.port), tls=None)
            await program.acquire()
            await client("LeaseRevoke", ID=program.lease)
            await program.hold(stop)
    assert program.lost


class PatientCluster(Raftcoord):
    """Nodes that start no election because of other load on the machine."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, PATIENT)


@pytest.mark.slow
def test_a_real_run_measures_each_system_and_fails_only_for_our_losses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Leases outlast this run; `tests/chaos/simulation/test_overload.py` checks short ones."""
    monkeypatch.setattr(overload, "LOADS", {"small": Load(200, factor=3)})
    monkeypatch.setattr(
        overload, "losses", lambda sample, **_: {**losses(sample), "invented loss": 1}
    )
    monkeypatch.setattr(overload, "TTL", 60)
    monkeypatch.setattr(overload, "WARMUP", 0.1)
    monkeypatch.setattr(folders, "in_memory", lambda kind: False)
    monkeypatch.setitem(KINDS, OURS, PatientCluster)
    assert main(["--only", "overload", "--against", "etcd", "--data", str(tmp_path)]) == 1
    found = read(tmp_path / "last.json")
    assert list(found.errors) == ["raftcoord, overload, small: invented loss"]
    assert {figure.system for figure in found.figures} == {OURS, "etcd"} - found.skipped.keys()
    for figure in found.figures:
        (sample,) = figure.samples
        assert sample.value > 0 < sample.keepalive_p99


@pytest.mark.slow
@pytest.mark.parametrize("is_grpc", [False, True])
def test_an_overload_with_tls_is_served_and_costs_no_lease(
    is_grpc: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    load = Load(200, has_tls=True, is_grpc=is_grpc)
    monkeypatch.setattr(overload, "TTL", 60)
    monkeypatch.setattr(overload, "WARMUP", 0.1)
    monkeypatch.setattr(overload, "SHORTEST_WINDOW", 2)
    monkeypatch.setitem(WITH_TLS, OURS, lambda folder: TlsRaftcoord(folder, PATIENT))
    sample = overload.measure(Plan(), load, Raftcoord(tmp_path), 0)
    assert sample.errors == {}
    assert sample.value > 0 < sample.keepalive_p99
