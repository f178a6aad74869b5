"""The README's commands on macOS, and the differences that they do not reach."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.local import processes
from raftcoord.local.data.layout import ClusterLayout
from raftcoord.local.processes import Identity
from tests.cluster.harness import LocalCluster
from tests.project.reader import examples
from tests.project.runner import ROOT

pytestmark = pytest.mark.usefixtures("macos")


def python(*words: str, folder: Path = ROOT, code: int = 0, **variables: str) -> str:
    """Run Python, check its exit status, and return its output including errors."""
    done = subprocess.run(
        [sys.executable, *words],
        cwd=folder,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=3 * PATIENCE,
    )
    assert done.returncode == code, done.stdout
    assert "Traceback" not in done.stdout, done.stdout
    return done.stdout


# The README's commands.


@pytest.fixture
def deep_folder() -> Iterator[Path]:
    """Provide a folder in which the control socket's path fits on Linux, but not on macOS."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        top = Path(name).resolve()
        folder = top / ("x" * (105 - len(f"{top}//cluster/control.sock")))
        folder.mkdir()
        yield folder


def test_cluster_up_serves_locks_across_a_failover(deep_folder: Path) -> None:
    with closing(LocalCluster(deep_folder, fake=False, forks=False)) as cluster:
        screen = cluster.up()
        assert not (cluster.folder / "control.sock").exists()
        example = examples("README.md")[0]
        example = re.sub(r"808(\d)", lambda port: str(cluster.port + int(port[1])), example)
        assert python("-c", example) == "lock acquired; token 1; 99 bolts left\n"

        kill = [sys.executable, "-m", "raftcoord", "local", "kill", "leader", "--data"]
        job = f"{shlex.join([*kill, str(cluster.folder)])} && echo token $RAFTCOORD_TOKEN; exit 5"
        nodes = ",".join(f"localhost:{cluster.port + number}" for number in range(3))
        words = ("lock", "run", "a", "--nodes", nodes, "--", "sh", "-c", job)
        assert python("-m", "raftcoord", *words, code=5).endswith("token 2\n")
        screen.shows("died")
        cluster.shows_in_status("follower", 2)

        screen.process.send_signal(signal.SIGINT)
        assert screen.end() == 0
        for log in cluster.folder.glob("*.log"):
            assert "Traceback" not in log.read_text()


def test_the_demo_survives_the_loss_of_the_leader() -> None:
    assert "survived the loss of the leader" in python("-m", "raftcoord", "local", "demo")


def test_chaos_run_checks_five_faults(tmp_path: Path) -> None:
    files = ("--report", str(tmp_path / "chaos.html"), "--data", str(tmp_path / "data"))
    assert "5 faults" in python("-m", "chaos", "run", "--rounds", "5", "--seed", "1", *files)
    assert (tmp_path / "chaos.html").exists()


def test_local_chaos_passes_the_fenced_worker_of_the_guide(tmp_path: Path) -> None:
    for example in examples("docs/guides/chaos.md"):  # the last counter.py is the corrected one
        (tmp_path / example.split()[1]).write_text(example)
    check = shlex.join([sys.executable, "store.py"])
    faults = "freeze-holder,kill-copy,kill-leader"
    options = ("--seconds", "15", "--seed", "1", "--faults", faults, "--check", check)
    words = (*options, "--", sys.executable, "worker.py")
    output = python("-m", "raftcoord", "local", "chaos", *words, folder=tmp_path)
    assert re.search(r"holders overtaken while frozen: [1-9]", output)
    assert "the check passed" in output


def test_chaos_run_rejects_network_faults_with_tls() -> None:
    words = ("-m", "chaos", "run", "--secure", "--kinds", "isolate-leader")
    assert "need Linux's /proc" in python(*words, code=64)


# Processes, which only `ps` can show.


@pytest.fixture
def uses_ps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make this process ask `ps` too."""
    monkeypatch.setattr(processes, "LINUX", False)


def test_the_supervisor_runs_ps_once_per_process(tmp_path: Path, uses_ps: None) -> None:
    calls, ps = tmp_path / "calls", shutil.which("ps")
    (tmp_path / "ps").write_text(f'#!/bin/sh\necho "$@" >> "{calls}"\nexec "{ps}" "$@"\n')
    (tmp_path / "ps").chmod(0o755)
    with closing(LocalCluster(tmp_path)) as cluster:
        cluster.environment["PATH"] = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
        screen = cluster.up()
        cluster.run("kill", "1")
        screen.shows("n1 died")
        wait_for(lambda: len(cluster.starts("n1")) == 2, "the restart of n1")
        cluster.shows_in_status("follower", 2)

        lines = calls.read_text().splitlines()
        assert len(lines) == len(set(lines)) == 5, "the supervisor, three nodes and one restart"
        recorded = json.loads(ClusterLayout(cluster.folder).running.read_text())
        assert [Identity(**entry).is_alive() for entry in recorded.values()] == [True] * 3


def test_a_zombie_is_not_alive(uses_ps: None) -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        identity = Identity.of(child.pid)
        assert identity.is_alive()
        child.kill()
        wait_for(lambda: not identity.is_alive(), "the unreaped child to count as ended")


def test_a_process_keeps_its_identity_in_another_time_zone(
    uses_ps: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TZ", "EST5")
    identity = Identity.of(os.getpid())
    monkeypatch.setenv("TZ", "JST-9")
    assert identity.is_alive()


CTRL_C_DURING_PS = """
import os, signal
from raftcoord.local.processes import Identity

os.setpgid(0, 0)
signal.signal(signal.SIGINT, lambda *_: None)
print(Identity.of(os.getpid()).is_alive())
"""


def test_ctrl_c_does_not_end_ps(tmp_path: Path) -> None:
    ps = shutil.which("ps")
    (tmp_path / "ps").write_text(f'#!/bin/sh\nkill -s INT -- -$PPID\nexec "{ps}" "$@"\n')
    (tmp_path / "ps").chmod(0o755)
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    assert python("-c", CTRL_C_DURING_PS, PATH=path) == "True\n"


SPAWNED_WORKER = """
import multiprocessing
from raftcoord import Client
from raftcoord.testing import MemoryCluster

kept = []

def work(address):
    kept.append(Client(address))
    kept.append(kept[0].lock("a").acquire())

if __name__ == "__main__":
    with MemoryCluster() as cluster, cluster.client() as client:
        worker = multiprocessing.Process(target=work, args=[cluster.address])
        worker.start()
        worker.join()
        with client.lock("a", wait=0) as grant:
            print(multiprocessing.get_start_method(), grant.token)
"""


def test_a_spawned_worker_releases_its_locks_at_its_end(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(SPAWNED_WORKER)
    assert python(str(tmp_path / "program.py")) == "spawn 2\n"


# Clocks, files and sockets.

LEASE_CLOCK = """
import time
from raftcoord.client.runtime import clock

time.clock_gettime = {time.CLOCK_MONOTONIC: 7.0}.__getitem__
print(clock.now())
"""


def test_the_clock_of_leases_counts_sleep() -> None:
    """On macOS, `time.monotonic` stops during sleep and CLOCK_MONOTONIC does not."""
    assert python("-c", LEASE_CLOCK) == "7.0\n"


SYNCS = """
import errno, fcntl, os, pathlib, sys
from raftcoord.consensus.environment import RealDisk
from raftcoord.local.data.state import write_whole

def full_sync(descriptor, command):
    assert command == fcntl.F_FULLFSYNC
    print("full", end=" ")
    if sys.argv[1]:
        raise OSError(getattr(errno, sys.argv[1]), "")

fcntl.fcntl, os.fsync = full_sync, lambda _: print("plain", end=" ")
try:
    RealDisk().open("journal", create=True).write_durable(0, b"entry")
    RealDisk().sync_dir(".")
    write_whole(pathlib.Path("state"), "")  # a file and its folder
except OSError:
    print("failed")
"""


@pytest.mark.parametrize(
    ("error", "calls"),
    [("", "full " * 4), ("ENOTSUP", "full plain " * 4), ("EIO", "full failed\n")],
)
def test_files_and_folders_get_a_full_sync_if_the_volume_supports_it(
    tmp_path: Path, error: str, calls: str
) -> None:
    assert python("-c", SYNCS, error, folder=tmp_path) == calls


KEEPALIVE = """
import socket
from raftcoord.consensus.transport.connection import _tune

with socket.socket() as connection:
    _tune(connection)
    print(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE))
"""


def test_peers_probe_an_idle_connection_after_seconds() -> None:
    assert python("-c", KEEPALIVE) == "5\n"


RESET_BEFORE_ACCEPT = """
import asyncio, select, socket, struct
from raftcoord.consensus.transport.connection import _tune
from raftcoord.testing.server import InMemoryServer

async def main():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        with socket.create_connection(listener.getsockname()) as client:
            connection, _ = listener.accept()
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    select.select([connection], [], [])
    _tune(connection)
    await asyncio.get_running_loop().connect_accepted_socket(InMemoryServer().open(), connection)
    print("accepted")

asyncio.run(main())
"""


def test_a_connection_that_is_already_reset_logs_no_error() -> None:
    assert python("-c", RESET_BEFORE_ACCEPT) == "accepted\n"


LISTENER_ON_ALL_ADDRESSES = """
import errno, socket
from raftcoord.local.data.layout import is_free

def bind(self, address):
    if address in (("", 8080), ("0.0.0.0", 8080)):  # with SO_REUSEADDR, only equal ones conflict
        raise OSError(errno.EADDRINUSE, "")

socket.socket.bind = bind
print(is_free(8080), is_free(8081))
"""


def test_a_port_is_not_free_if_another_program_listens_on_all_addresses() -> None:
    assert python("-c", LISTENER_ON_ALL_ADDRESSES) == "False True\n"
