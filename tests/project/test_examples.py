"""Failure handling in the programs of docs/examples. `test_first_use` runs them whole."""

from __future__ import annotations

import re
import runpy
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from raftcoord.client import Unavailable
from raftcoord.testing import MemoryCluster
from raftcoord.testing.node import Fault
from tests.project.runner import ROOT

EXAMPLES = ROOT / "docs" / "examples"
SAGA = "order_saga.py"


def packages(name: str) -> list[str]:
    """Return the dependencies in a program's PEP 723 block."""
    (block,) = re.findall(
        r"^# /// script\n(.*?)^# ///$", (EXAMPLES / name).read_text(), re.M | re.S
    )
    return tomllib.loads(re.sub(r"(?m)^# ?", "", block))["dependencies"]


def test_page_links_every_example_and_names_its_packages() -> None:
    page = (ROOT / "docs" / "guides/examples.md").read_text()
    for path in EXAMPLES.rglob("*.py"):
        assert f"(../examples/{path.relative_to(EXAMPLES).as_posix()})" in page
    single_programs, _ = page.split("## The shop")
    for text in (single_programs, (EXAMPLES / SAGA).read_text()):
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
