"""The clients, `MemoryCluster` and the command line on Windows."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.testing import MemoryCluster
from tests.client.harness import WAIT_TIMEOUT
from tests.project.runner import ROOT

pytestmark = pytest.mark.usefixtures("windows")
MAIN = [sys.executable, "-m", "raftcoord"]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryCluster]:
    """Provide a cluster that child processes find in RAFTCOORD_NODES."""
    with MemoryCluster() as opened:
        monkeypatch.setenv("RAFTCOORD_NODES", opened.address)
        yield opened


def run(folder: Path, *command: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        command, cwd=folder, input="", capture_output=True, encoding="utf-8", timeout=WAIT_TIMEOUT
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done


USERS_TESTS = """
import asyncio

from raftcoord.simple import DistributedLock, DistributedTransaction

def test_blocking_client(raftcoord_client):
    with raftcoord_client.lock("a") as grant:
        assert grant.token == 1

def test_async_client(raftcoord_cluster):
    async def main():
        async with raftcoord_cluster.async_client() as client, client.lock("a") as grant:
            return grant.token

    assert asyncio.run(main()) == 1

def test_simple_classes(raftcoord_cluster):
    url = f"http://{raftcoord_cluster.address}"
    with DistributedLock(f"{url}/lock", key="a", expire=60):
        assert DistributedTransaction(f"{url}/transaction", key="b").prepare()
"""


def test_a_users_tests_pass_with_the_plugin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guide = (ROOT / "docs/guides/testing.md").read_text(encoding="utf-8")
    (tmp_path / "test_orders.py").write_text(guide.split("```python")[1].split("```")[0])
    (tmp_path / "test_clients.py").write_text(USERS_TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # raftcoord may not be installed
    done = run(tmp_path, sys.executable, "-m", "pytest", "-xq", "-p", "raftcoord.testing.plugin")
    assert "4 passed" in done.stdout


INTERRUPTED = """
import _thread, os, sys, threading, time
from concurrent.futures import Future
from raftcoord.client.work.adapters import BlockingAdapter
from raftcoord.testing import MemoryCluster

def interrupt_main_thread_when_it_waits():
    main, seen = threading.main_thread().ident, []
    while len(seen) < 20 or len(set(seen[-20:])) > 1:
        time.sleep(0.01)
        frame = sys._current_frames()[main]
        seen.append((frame.f_code, frame.f_lasti))
    # Like Ctrl-C on Windows, this schedules the handler but does not end a wait.
    _thread.interrupt_main()

cluster = MemoryCluster()
client = cluster.client(retry_timeout=600)
{prepare}
try:
    threading.Thread(target=interrupt_main_thread_when_it_waits).start()
    {wait}
except KeyboardInterrupt:
    print("interrupted", flush=True)
os._exit(0)
"""
ENDLESS_RELEASE = """
import asyncio
from raftcoord.client import leases
from raftcoord.client.runtime import exits

client.keys.put("a", 1)
# The timer keeps the task from being garbage-collected, which would end the wait.
leases.LeaseManager.close = lambda *_: asyncio.sleep(600)
exits.RELEASE_TIMEOUT = 600
"""
WAITS = {
    "acquire": (
        "other = cluster.client(); held = other.lock('a').acquire()",
        "client.lock('a').acquire(wait=None)",
    ),
    "watch": ("watch = client.watch('locks/').ready()", "next(watch)"),
    "lost lock": ("grant = client.lock('a').acquire()", "grant.lost.wait()"),
    "lost member": ("member = client.ring('r').join('m')", "member.lost.wait(600)"),
    "leave": ("member = client.ring('r').join('m'); cluster.lose_answers(99)", "member.leave()"),
    "close": (ENDLESS_RELEASE, "client.close()"),
    "exit": (ENDLESS_RELEASE, "exits.release_all()"),
    "saga": (
        "adapter = BlockingAdapter(client)",
        "adapter.execute(adapter.wait_for_any([Future()]))",
    ),
}


@pytest.mark.parametrize("name", WAITS)
def test_ctrl_c_interrupts_a_waiting_client(tmp_path: Path, name: str) -> None:
    prepare, wait = WAITS[name]
    done = run(tmp_path, sys.executable, "-c", INTERRUPTED.format(prepare=prepare, wait=wait))
    assert done.stdout == "interrupted\n"


TIMED_WAITS = """
import threading, time
from concurrent.futures import Future
from raftcoord.client.runtime import waits

event, future, began = waits.new_event(), Future(), time.monotonic()
assert not event.wait(0) and not event.wait(0.35)
waits.for_all([future], 0.35)
try:
    waits.result(future, 0.35)
except TimeoutError:
    print(time.monotonic() - began > 1)
threading.Timer(0.25, event.set).start()
threading.Timer(0.5, future.set_result, [7]).start()
print(event.wait(), waits.result(future))
"""


def test_interruptible_waits_keep_their_timeouts_and_results(tmp_path: Path) -> None:
    assert run(tmp_path, sys.executable, "-c", TIMED_WAITS).stdout == "True\nTrue 7\n"


@pytest.mark.parametrize(
    "command",
    [
        "serve --dev",
        "local up",
        "recover --force-new-cluster",
        "snapshot restore backup --dev data",
        "snapshot save backup",
        "snapshot show backup",
        "lock run a true",
    ],
)
def test_command_that_needs_posix_says_so(
    tmp_path: Path, cluster: MemoryCluster, command: str
) -> None:
    (line,) = run(tmp_path, *MAIN, *command.split(), code=1).stderr.splitlines()
    assert "WSL" in line
    assert not list(tmp_path.iterdir())


CLIENT_COMMANDS = """
from raftcoord.cli import COMMANDS, main

for name in COMMANDS:
    main([name, "--help"], standalone_mode=False)
for words in ("status", "lock ls", "tx ls", "access ls", "budget", "key put k blue", "key get k"):
    main(words.split(), standalone_mode=False)
"""


def test_help_and_client_commands_need_no_posix(tmp_path: Path, cluster: MemoryCluster) -> None:
    assert run(tmp_path, sys.executable, "-c", CLIENT_COMMANDS).stdout.endswith("blue\n")


@pytest.mark.parametrize("value", ["*.txt", "~/$RAFTCOORD_NODES"])
def test_arguments_are_not_expanded(tmp_path: Path, cluster: MemoryCluster, value: str) -> None:
    (tmp_path / "notes.txt").touch()
    run(tmp_path, *MAIN, "key", "put", "k", value)
    assert run(tmp_path, *MAIN, "key", "get", "k").stdout == f"{value}\n"


def test_redirected_output_is_utf_8(tmp_path: Path, cluster: MemoryCluster) -> None:
    with cluster.client() as client:
        client.keys.put("订单", "é")
    (key,) = json.loads(run(tmp_path, *MAIN, "key", "ls", "--json").stdout)
    assert (key["key"], key["value"]) == ("订单", "é")
    assert "订单" in run(tmp_path, *MAIN, "key", "ls").stdout
    assert "发票" in run(tmp_path, *MAIN, "key", "get", "发票", code=1).stderr


def test_a_closed_pipe_is_no_failure(cluster: MemoryCluster) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [*MAIN, "status"], input=b"", stdout=pipe, stderr=subprocess.PIPE, timeout=WAIT_TIMEOUT
        )
    assert (done.returncode, done.stderr) == (0, b"")
