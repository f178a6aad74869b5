"""`MemoryCluster` and the pytest plugin, from a user's point of view."""

from __future__ import annotations

import asyncio
import math
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from raftcoord.client import LockLost
from raftcoord.errors import Malformed
from raftcoord.testing import MemoryCluster
from tests.project.runner import ROOT

ENVIRONMENT = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
"""An installed raftcoord would register the plugin a second time."""
USER_TESTS = """
def test_one(raftcoord_client):
    with raftcoord_client.lock("a") as grant:
        assert grant.token == 1

def test_another_one_has_a_new_cluster(raftcoord_cluster):
    with raftcoord_cluster.client() as client, client.lock("a") as grant:
        assert grant.token == 1
        raftcoord_cluster.advance(16)
        assert grant.lost.is_set()
"""


def test_fixtures_of_a_users_tests(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(USER_TESTS)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "raftcoord.testing.plugin", str(tmp_path)],
        cwd=ROOT,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert "1 failed, 1 passed" in done.stdout, done.stdout
    assert "LockLost" in done.stdout, "a lost lock is never silent"


def python(code: str, *args: str) -> str:
    """Return the output of a new interpreter. Fails unless that exits with 0."""
    done = subprocess.run(
        [sys.executable, "-c", code, *args],
        cwd=ROOT,
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_plugin_loads_no_server_in_runs_that_do_not_use_it(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(
        "import sys\n"
        "def test_one():\n"
        "    print('loaded', sorted(each for each in sys.modules if each.startswith('raft')))\n"
    )
    args = ("-qs", "-p", "no:cacheprovider", "-p", "raftcoord.testing.plugin", str(tmp_path))
    output = python("import pytest, sys\nsys.exit(pytest.main(sys.argv[1:]))", *args)
    loaded = ["raftcoord", "raftcoord.errors", "raftcoord.testing"]
    loaded += ["raftcoord.testing.plain_imports", "raftcoord.testing.plugin"]
    assert f"loaded {loaded}" in output


def test_advance_and_end_sessions_expire_locks() -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        grant = client.lock("a", ttl=10).acquire()
        cluster.end_sessions()
        assert grant.lost.is_set()
        with pytest.raises(LockLost):
            grant.ensure_held()
        again = client.lock("a", ttl=10).acquire()
        for wrong in ("soon", -1, math.nan):
            with pytest.raises(Malformed, match="seconds is"):
                cluster.advance(wrong)  # type: ignore[arg-type]
        cluster.advance(timedelta(seconds=11))
        assert again.lost.is_set()
    with pytest.raises(RuntimeError, match="the cluster is closed"):
        cluster.advance(1)


def test_without_a_leader_nothing_is_decided_and_nothing_lost() -> None:
    with MemoryCluster() as cluster, cluster.client() as client, ThreadPoolExecutor() as others:
        with client.lock("a") as grant:
            cluster.stop_leading()
            pending = others.submit(client.lock("b").acquire)
            with pytest.raises(TimeoutError):
                pending.result(0.3)
            grant.ensure_held()
            cluster.lead_again()
            assert pending.result(60).token > grant.token


def test_a_lost_answer_does_nothing_twice() -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        with client.lock("warm"):
            pass
        cluster.lose_answers()

        async def take() -> int:
            async with cluster.async_client() as other, other.lock("a") as grant:
                return grant.token

        async def both() -> int:
            taking = asyncio.ensure_future(take())
            while not cluster.do(lambda server: not server.node.faults):
                await asyncio.sleep(0.01)
            cluster.hang_up()
            return await taking

        assert asyncio.run(both()) > 1
        assert client.lock("a").try_lock() is not None


def test_an_open_cluster_does_not_keep_its_process_alive() -> None:
    program = (
        "import atexit; from raftcoord.testing import MemoryCluster;"
        "MemoryCluster().advance(1); atexit.register(MemoryCluster().close)"
    )
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, timeout=50, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, b"")


def test_calls_give_up_on_a_blocked_server_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    may_go_on = threading.Event()
    with MemoryCluster() as cluster:
        monkeypatch.setattr("raftcoord.testing.cluster.TIMEOUT", 0.05)
        with pytest.raises(TimeoutError):
            cluster.do(lambda _: may_go_on.wait())
    monkeypatch.setattr(MemoryCluster, "_run", lambda _: may_go_on.wait())
    with pytest.raises(TimeoutError, match="did not start"):
        MemoryCluster()
    may_go_on.set()


def test_cluster_lists_only_its_own_address() -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        status = client._core.request("GET", "/v1/status").value
        own = cluster.do(lambda server: server.node.status().own)
        assert status["peers"] == {}
        assert status["leader_http"] == own.http == cluster.address
