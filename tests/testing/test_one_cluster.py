"""`raftcoord_one_cluster`, for an application that creates its client at import."""

from pathlib import Path

import pytest

from tests.testing.user_project import other_cluster, run_pytest

APPLICATION = """
from raftcoord import Client
client = Client(retry_timeout=2)
"""
SHARED = """
import os, pytest
from application import client
from raftcoord.testing import MemoryCluster

def test_without_a_fixture():
    with client.lock("a") as grant:
        assert grant.token == 1
    client.keys.put("stays", 1)

def test_same_cluster(raftcoord_cluster, raftcoord_client):
    assert raftcoord_client.keys.get("stays") == 1
    raftcoord_client.lock("a").acquire()
    raftcoord_cluster.enable_callbacks()

def test_faults(raftcoord_cluster):
    assert not client.lock("a").locked()
    raftcoord_cluster.enable_callbacks()
    raftcoord_cluster.advance(3600)
    raftcoord_cluster.lose_answers(5)
    raftcoord_cluster.stop_leading()

def test_faults_are_undone():
    with client.lock("a", wait=2):
        pass

def test_own_cluster():
    with MemoryCluster() as cluster, cluster.client() as other:
        assert other.keys.get("stays") is None
"""
OLDER_CLIENT = """
from raftcoord import Client
client = Client()
pytest_plugins = ["raftcoord.testing.plugin"]
"""
ACCIDENTS = """
import asyncio, os, subprocess, sys, pytest
import conftest
from raftcoord import AsyncClient, Client
from raftcoord.errors import RaftcoordError
from raftcoord.simple import DistributedLock

REAL = os.environ["REAL"]
rejected = lambda: pytest.raises(RaftcoordError, match="orders, but raftcoord_one_cluster")

@pytest.mark.parametrize("name", [None, "", "orders"])
def test_address_in_the_code(name):
    with rejected():
        Client(REAL, cluster=name).keys.put("a", 1)
    with rejected():
        asyncio.run(put(name))
    with rejected():
        DistributedLock(f"http://{REAL}/lock", key="a", timeout=0.2, cluster=name).acquire()
    Client(cluster=name).keys.put("a", 1)

async def put(name):
    async with AsyncClient(REAL, cluster=name) as client:
        await client.keys.put("a", 1)

def test_client_that_is_older_than_the_plugin():
    with rejected():
        conftest.client.keys.put("a", 1)

def test_commands():
    command = [sys.executable, "-m", "raftcoord", "lock", "run", "a"]
    subprocess.run([*command, "--", "echo"], check=True)
    done = subprocess.run([*command, "--nodes", REAL, "--", "echo"], capture_output=True)
    assert b"raftcoord_one_cluster" in done.stderr
"""
WORKERS = """
import os
from application import client

def test_each_worker_has_a_cluster():
    with client.lock("a") as grant:
        assert grant.token > 2**50
    assert client.once("report", slot="today")
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text("[pytest]\nraftcoord_one_cluster = true")
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "conftest.py").write_text("import application")
    return tmp_path


def test_tests_share_data_but_no_faults(project: Path) -> None:
    (project / "test_theirs.py").write_text(SHARED)
    with other_cluster("orders") as real:
        output = run_pytest(project, RAFTCOORD_NODES=real.address, RAFTCOORD_CLUSTER_NAME="orders")
    assert output.splitlines()[-1].startswith("5 passed"), "the client's exit logs nothing"


def test_no_client_reaches_a_real_cluster(project: Path) -> None:
    (project / "conftest.py").write_text(OLDER_CLIENT)
    (project / "test_theirs.py").write_text(ACCIDENTS)
    with other_cluster("orders") as real:
        shell = {"RAFTCOORD_NODES": real.address, "RAFTCOORD_CLUSTER_NAME": "orders"}
        assert "5 passed" in run_pytest(project, is_installed=False, REAL=real.address, **shell)


@pytest.mark.slow
def test_workers_of_xdist_have_separate_clusters(project: Path) -> None:
    (project / "test_theirs.py").write_text(WORKERS)
    workers = "-p", "xdist.plugin", "-n2", "--dist=each"
    with other_cluster("orders") as real:
        options = *workers, "-o", "raftcoord_rising_tokens=true"
        assert "2 passed" in run_pytest(project, *options, RAFTCOORD_NODES=real.address)
