"""Late imports, such as that of aiohttp, must not disturb leases, forks or the exit."""

import subprocess
import sys

import pytest

from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

START = """
import atexit, os, signal, sys, threading
from raftcoord.client import Client

def work():
    signal.alarm(50)  # ends a process that is deadlocked
    with Client(sys.argv[1]) as client:
        assert "aiohttp" in sys.modules, "the loop that renews leases must not import it"
        with client.lock("a"):
            print("done", flush=True)
"""
FORK_DURING_IMPORT = """
importing, forking = threading.Event(), threading.Event()

def pause(event, args):
    if event == "import" and args[0] == "aiohttp":
        importing.set()
        forking.wait()

sys.addaudithook(pause)
os.register_at_fork(before=forking.set)
threading.Thread(target=Client, args=sys.argv[1:]).start()
importing.wait()
os.wait() if os.fork() else work()
"""


@pytest.mark.parametrize(
    "program",
    [
        FORK_DURING_IMPORT,
        "atexit.register(lambda: Client(sys.argv[1]) and print('done'))",
    ],
    ids=["fork", "exit"],
)
def test_the_first_client_may_be_created_during(cluster: InspectedCluster, program: str) -> None:
    command = [sys.executable, "-c", START + program, cluster.address]
    assert subprocess.check_output(command, cwd=ROOT, text=True, timeout=60) == "done\n"


@pytest.mark.parametrize(
    "scenario", ["blocking", "in_thread", "asynchronous", "simple", "postgres"]
)
def test_no_import_can_be_interrupted_by_a_fork(cluster: InspectedCluster, scenario: str) -> None:
    if scenario == "postgres":
        pytest.importorskip("psycopg")
    command = [sys.executable, "-m", "tests.client.runtime.late_imports", scenario, cluster.address]
    assert subprocess.check_output(command, cwd=ROOT, text=True, timeout=60) == "done\n"


def test_top_package_imports_the_clients_only_on_use() -> None:
    program = """
import sys
from raftcoord import *
loaded = {name for name in sys.modules if name.startswith("raftcoord")}
assert loaded == {"raftcoord", "raftcoord.errors"}, loaded
from raftcoord import AsyncClient, Client, client
assert (AsyncClient, Client) == (client.AsyncClient, client.Client)
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, timeout=60)
