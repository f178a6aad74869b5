"""Run the programs of docs/examples as a user does: copied to an empty folder."""

from __future__ import annotations

import os
import re
import runpy
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from raftcoord.client import Unavailable
from raftcoord.testing import MemoryCluster
from raftcoord.testing.node import Fault
from tests.cluster.harness import wait_for
from tests.contrib import servers
from tests.contrib.environment import Environment
from tests.project.leftovers import left_open
from tests.project.runner import ROOT
from tests.project.test_first_use import User
from tests.project.test_readme import blocks, node

__all__ = ["node"]

EXAMPLES = ROOT / "docs" / "examples"
SAGA = "order_saga.py"
PROGRAMS = sorted(path.name for path in EXAMPLES.glob("[!_]*.py"))
WITHOUT_PACKAGES = [name for name in PROGRAMS if name != SAGA]
pytestmark = pytest.mark.timeout(600)  # the first slow test installs packages


def run(
    name: str, folder: Path, nodes: str, python: str = sys.executable, **variables: str
) -> tuple[int, str]:
    """Return a program's exit status and standard error."""
    shutil.copytree(EXAMPLES, folder, dirs_exist_ok=True)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "RAFTCOORD_NODES": nodes}
    environment |= {"DATABASE_URL": "", "CALLBACK_SECRET": "", **variables}
    with subprocess.Popen(
        [python, name],
        cwd=folder,
        env=environment,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            _, errors = process.communicate(timeout=120)  # also waits for its child processes
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
    return process.returncode, errors


def packages(name: str) -> list[str]:
    """Return the dependencies in a program's PEP 723 block."""
    (block,) = re.findall(
        r"^# /// script\n(.*?)^# ///$", (EXAMPLES / name).read_text(), re.M | re.S
    )
    return tomllib.loads(re.sub(r"(?m)^# ?", "", block))["dependencies"]


@pytest.mark.parametrize("runs", [1, pytest.param(2, marks=pytest.mark.slow)])
@pytest.mark.parametrize("name", WITHOUT_PACKAGES)
def test_example_passes_its_checks_and_leaves_nothing_open(
    name: str, runs: int, node: int, tmp_path: Path
) -> None:
    for _ in range(runs):
        status, errors = run(name, tmp_path, f"127.0.0.1:{node}")
        assert status == 0, errors
    wait_for(lambda: not left_open(f"127.0.0.1:{node}"), "nothing is left open")


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return an interpreter with only the wheel and the packages that the saga declares."""
    environment = Environment(tmp_path_factory.mktemp("environment"))
    environment.pip("install", "--no-compile", str(environment.wheel), *packages(SAGA))
    return environment.python


@pytest.mark.slow
def test_saga_starts_its_own_database(python: str, tmp_path: Path) -> None:
    servers.programs()
    with MemoryCluster() as cluster:
        status, errors = run(SAGA, tmp_path, cluster.address, python)
        assert status == 1
        assert "--callbacks" in errors

        (tmp_path / ".cluster").mkdir()
        (tmp_path / ".cluster" / "callback-secret").write_bytes(cluster.enable_callbacks())
        assert run(SAGA, tmp_path, cluster.address, python) == (0, "")
        assert left_open(cluster.address) == []


@pytest.mark.slow
def test_saga_runs_twice_in_a_given_database(python: str, tmp_path: Path) -> None:
    server = servers.Server()
    try:
        with MemoryCluster() as cluster:
            variables = {
                "DATABASE_URL": f"postgres://{servers.USER}@/postgres?host={server.folder}",
                "CALLBACK_SECRET": cluster.enable_callbacks().decode(),
            }
            for _ in range(2):
                assert run(SAGA, tmp_path, cluster.address, python, **variables) == (0, "")
        assert server.do("select count(*) from example_orders") == [(4,)]
        assert server.do("select key from raftcoord.queue") == []
    finally:
        server.close()


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_example_says_how_to_start_a_cluster(name: str, python: str, tmp_path: Path) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        status, errors = run(name, tmp_path, f"127.0.0.1:{closed.getsockname()[1]}", python)
    (line,) = errors.splitlines()
    assert status == 1
    assert "raftcoord local up" in line


@pytest.mark.slow
def test_commands_of_the_page_run(python: str, tmp_path: Path) -> None:
    servers.programs()
    user = User(tmp_path)
    user.environment["PATH"] = f"{Path(python).parent}{os.pathsep}{os.environ['PATH']}"
    shutil.copytree(EXAMPLES, user.folder, dirs_exist_ok=True)
    try:
        for block in blocks("docs/guides/examples.md"):
            user.run(block.replace("local up", f"local up --port {user.port}"))
    finally:
        user.run("raftcoord local down", None)


def test_page_links_every_example_and_names_its_packages() -> None:
    page = (ROOT / "docs" / "guides/examples.md").read_text()
    assert all(f"(../examples/{path.name})" in page for path in EXAMPLES.glob("*.py"))
    for text in (page, (EXAMPLES / SAGA).read_text()):
        (line,) = re.findall(r"pip install (.*)", text)
        assert line.replace("'", "").split() == packages(SAGA)


def load(name: str) -> SimpleNamespace:
    """Return the definitions of a program, without running its demonstration."""
    return SimpleNamespace(**runpy.run_path(str(EXAMPLES / name)))


@pytest.mark.parametrize("fault", ["overloaded", "storage-full"])
def test_scheduler_outlives_a_cluster_that_rejects_writes(fault: Fault) -> None:
    ticks, errors = [], []
    with MemoryCluster() as cluster, cluster.client(retry_timeout=0.2) as client:

        def job(tick: int) -> None:
            if errors:
                sys.exit()
            ticks.append(tick)
            cluster.do(lambda server: server.node.faults.extend([fault] * 10_000))

        def on_error(error: Exception) -> None:
            if ticks:
                errors.append(error)
                cluster.do(lambda server: server.node.faults.clear())
                cluster.end_sessions()  # the resignation was rejected too

        with pytest.raises(SystemExit):
            load("scheduler.py").schedule(client, job, on_error)
        assert client.keys.get("examples/scheduler/next-tick") == ticks[0]


@pytest.fixture
def bank(tmp_path: Path) -> Iterator[SimpleNamespace]:
    """Yield the two-phase example with a cluster, an account of 100 and an empty one."""
    bank = load("two_phase_commit.py")
    bank.source, bank.target = (bank.Account(tmp_path / name) for name in ("source", "target"))
    bank.source.db.execute("insert into entries values (0, 100, 'commit', 1)")
    with closing(bank.source.db), closing(bank.target.db), MemoryCluster() as bank.cluster:
        yield bank


def test_committed_transfer_succeeds_despite_an_outage_before_its_acknowledgements(
    bank: SimpleNamespace,
) -> None:
    with bank.cluster.client() as client:
        with patch.object(client, "attach", side_effect=Unavailable("no node responds")):
            bank.transfer(client, bank.source, bank.target, 30)
        bank.recover(client, bank.source)
        bank.recover(client, bank.target)
    assert (bank.source.balance(), bank.target.balance()) == (70, 30)


def test_recovery_continues_past_a_transaction_that_needs_an_operator(
    bank: SimpleNamespace, caplog: pytest.LogCaptureFixture
) -> None:
    with bank.cluster.client() as client:
        with patch.object(bank.source, "settle"):
            bank.transfer(client, bank.source, bank.target, 30)
        (committed,), unknown = bank.source.unsettled(), 123_456_789
        bank.source.prepare(unknown, -5)
        with patch.object(bank.source, "unsettled", return_value=[unknown, committed]):
            bank.recover(client, bank.source)
    assert (bank.source.balance(), bank.source.unsettled()) == (70, [unknown])
    assert str(unknown) in caplog.text
