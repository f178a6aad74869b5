"""Follow "Repair a saga" of the runbooks against real workers, and check the books afterwards.

An order moves 100 between two SQLite databases, which begin with 2,000 each.
"""

import json
import os
import re
import shlex
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Message, Saga
from raftcoord.client.options import TTL
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster
from tests.cli.helpers import run
from tests.project.hosts.steps import DOCS, steps_under
from tests.project.leftovers import unfinished
from tests.project.runner import ROOT
from tests.project.saga_runbook import (
    DIAGNOSIS,
    FAILS,
    GIVE_UP,
    HANGS,
    LOST,
    NO_WORKER,
    PAGE,
    UNDO_HANGS,
)
from tests.server.operations.saga_runs import Run

pytestmark = pytest.mark.slow
CHANGES = {"debit": -100, "credit": 100}
"""The amount that each step adds to the database of its name."""
DONE, UNDONE = [1_900, 2_100], [2_000, 2_000]
SAGAS = f"""
import sqlite3, time
from contextlib import closing
from pathlib import Path
from raftcoord.client import Saga
from raftcoord.contrib import sql

order = Saga("order", settle=0.1)

def pass_fault(place):
    if Path("faults", f"{{place}}.fail").exists():
        raise ConnectionError("the partner is down")
    while Path("faults", f"{{place}}.hang").exists():
        Path("hanging").touch()
        time.sleep(0.01)

def book(message):
    name, action = message.participant, "undo" if message.decision else "do"
    change = {CHANGES}[name]
    pass_fault(f"before-{{action}}-{{name}}")
    with closing(sqlite3.connect(f"{{name}}.db")) as db, sql.step(db, message) as step:
        if step.do or step.undo:
            db.execute("update account set balance = balance + ?", [change if step.do else -change])
    pass_fault(f"after-{{action}}-{{name}}")

for name in {[*CHANGES]}:
    order.step(book, name=name).undo(book)

@order.on_commit
def notify(message):
    Path("sent-key").write_text(message.idempotency_key)
    pass_fault("notify")
"""


class Incident:
    """Run 42, its databases, a worker with the unit's command, and an operator."""

    def __init__(self, folder: Path, cluster: MemoryCluster) -> None:
        self._folder = folder
        self._cluster = cluster
        self.worker: subprocess.Popen[bytes] | None = None
        for name in "shop", "faults":
            (folder / name).mkdir()
        (folder / "shop/sagas.py").write_text(SAGAS)
        # The backoff outlasts the test, so only the runbook can bring a retry about.
        order = Saga("order", retry_interval=3_000, max_retry_interval=3_000)
        for name in CHANGES:
            order.step(print, name=name)
            self._execute(name, "create table account as select 2000 as balance")
        order.on_commit(print, name="notify")
        self.client = cluster.client()
        self.run = order.start(self.client, key="42")

    def _execute(self, database: str, statement: str) -> list[tuple]:
        with closing(sqlite3.connect(self._folder / f"{database}.db")) as db, db:
            return db.execute(statement).fetchall()

    # Faults.

    def inject(self, place: str, fault: str) -> None:
        (self._folder / "faults" / f"{place}.{fault}").touch()

    def repair(self, place: str) -> None:
        (fault,) = self._folder.glob(f"faults/{place}.*")
        fault.unlink()

    def await_hang(self) -> None:
        wait_for((self._folder / "hanging").exists, "a function that hangs")

    def await_failures(self, count: int, name: str = "credit") -> None:
        def has_failed() -> bool:
            parts = self.client.transaction_state(self.run.id)["participants"]
            is_locked = self.client.lock(f"steps/order/{self.run.id}").locked()
            return len(parts[name].get("attempts", ())) >= count and not is_locked

        wait_for(has_failed, "a recorded failure")

    # The service.

    def start(self, *options: str) -> None:
        if self.worker is None:
            unit = (DOCS / "deploy/raftcoord-worker.service").read_text()
            (command,) = re.findall(r"^ExecStart=\S+ (.*)", unit, re.M)
            words = [*shlex.split(command), "--stop-timeout=100ms", *options]
            self.worker = subprocess.Popen(
                [sys.executable, "-P", "-m", "raftcoord", *words],
                cwd=self._folder,
                env=os.environ
                | {"PYTHONPATH": str(ROOT), "RAFTCOORD_NODES": self._cluster.address},
            )

    def stop(self) -> None:
        """Stop the worker, and let the lock of a run that it has interrupted expire."""
        assert self.worker is not None
        self.worker.terminate()
        self.worker.wait(60)
        self.worker = None
        (self._folder / "hanging").unlink(missing_ok=True)
        self._cluster.advance(TTL + 1)

    def restart(self) -> None:
        self.stop()
        self.start()

    # The operator.

    def follow(self, heading: str, number: int) -> str:
        """Execute the commands of a numbered step, and return the output of the last one."""
        ((_, block),) = steps_under(PAGE, heading)[number - 1].blocks
        output = ""
        for line in block.splitlines():
            match line.split():
                case ["systemctl", action, "raftcoord-worker"]:
                    {"start": self.start, "stop": self.stop, "restart": self.restart}[action]()
                case ["journalctl", "-u", "raftcoord-worker", *_]:
                    pass
                case ["raftcoord", *words, ">", file]:
                    (self._folder / file).write_text(self._raftcoord(words))
                case ["raftcoord", *words]:
                    output = self._raftcoord(words)
                case _:
                    pytest.fail(f"the test cannot execute: {line}")
        return output

    def _raftcoord(self, words: list[str]) -> str:
        return run(*words, f"--nodes={self._cluster.address}")

    def workers(self) -> str:
        return self._raftcoord(["workers"])

    def expire_sessions(self) -> None:
        self._cluster.end_sessions()

    def expect_diagnosis(self, *patterns: str) -> None:
        shown = self.follow(DIAGNOSIS, 1)
        for pattern in patterns:
            assert re.search(rf"^ *{pattern}", shown, re.M), shown

    def expect_hang(self, state: str) -> None:
        self.await_hang()
        assert self.worker is not None
        holder = rf"worker .*\(host .*, pid {self.worker.pid}\) has had this run for"
        self.expect_diagnosis(f"state +{state}", holder)

    def saved_run(self) -> dict:
        return json.loads((self._folder / "run-42.json").read_text())

    def undo_by_hand(self) -> list[str]:
        """Undo the steps that the runbook's query finds, and return their names."""
        (query,) = re.findall(r"```sql\n\s*(select.*?)```", (DOCS / PAGE).read_text(), re.S)
        query = query.replace("'orders'", "'test'").replace("17", str(self.saved_run()["id"]))
        found = [name for database in CHANGES for (name,) in self._execute(database, query)]
        for name in found:
            self._execute(name, f"update account set balance = balance - {CHANGES[name]}")
        return found

    def final_books(self) -> list[int]:
        wait_for(lambda: not unfinished(self._cluster.address), "the end of the run")
        return [self._execute(name, "select balance from account")[0][0] for name in CHANGES]


@pytest.fixture
def incident(tmp_path: Path) -> Iterator[Incident]:
    with MemoryCluster() as cluster:
        made = Incident(tmp_path, cluster)
        yield made
        if made.worker is not None:
            made.worker.kill()
            made.worker.wait()


def test_a_repaired_step_is_retried(incident: Incident) -> None:
    incident.inject("before-do-credit", "fail")
    incident.start()
    incident.await_failures(1)
    incident.expect_diagnosis("last error .*the partner is down", r"next try +\d")
    incident.repair("before-do-credit")
    incident.follow(FAILS, 1)
    assert incident.final_books() == DONE


def test_runs_with_a_prefix_are_retried_too(incident: Incident) -> None:
    Run(incident.client, "1", saga="eu/steps/order/").fail("a")
    assert "Retried 1 transaction." in incident.follow(FAILS, 1)


def test_a_failing_undo_is_forgotten_beside_a_running_worker(incident: Incident) -> None:
    incident.inject("after-do-credit", "fail")
    incident.inject("before-undo-credit", "fail")
    incident.start()
    incident.await_failures(1)
    incident.follow(FAILS, 2)
    incident.await_failures(2)
    incident.follow(GIVE_UP, 2)
    assert incident.undo_by_hand() == ["debit", "credit"], "credit has committed without a vote"
    assert incident.final_books() == UNDONE


def test_a_failing_hook_is_forgotten_and_its_key_is_found(
    incident: Incident, tmp_path: Path
) -> None:
    incident.inject("notify", "fail")
    incident.start()
    incident.await_failures(1, "(on_commit) notify")
    incident.expect_diagnosis("state +committed", "last error .*partner is down", r"next try +\d")
    incident.follow(FAILS, 1)
    incident.await_failures(2, "(on_commit) notify")
    incident.follow(GIVE_UP, 2)
    message = Message("", 0, "(on_commit) notify", uid=incident.saved_run()["uid"])
    assert message.idempotency_key == (tmp_path / "sent-key").read_text()
    assert incident.final_books() == DONE


def test_a_step_that_hangs_after_its_commit_takes_effect_once(incident: Incident) -> None:
    incident.inject("after-do-credit", "hang")
    incident.start()
    incident.expect_hang("open")
    incident.follow(HANGS, 1)
    incident.repair("after-do-credit")
    assert incident.final_books() == DONE


def test_a_step_that_keeps_hanging_is_undone_and_cannot_be_forgotten(
    incident: Incident, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.cli.transactions.saga_runs.FORGET_WAIT", 0.1)
    incident.inject("before-do-credit", "hang")
    incident.start()
    incident.await_hang()
    incident.follow(HANGS, 1)
    incident.await_hang()
    incident.follow(HANGS, 2)
    with pytest.raises(AssertionError, match="nothing was changed"):
        incident.follow(GIVE_UP, 2)
    incident.follow(HANGS, 1)
    assert incident.final_books() == UNDONE


@pytest.mark.parametrize(
    ("place", "in_effect"),
    [("before-undo-credit", ["debit", "credit"]), ("after-undo-credit", ["debit"])],
)
def test_a_hanging_undo_is_finished_by_hand(
    incident: Incident, place: str, in_effect: list[str]
) -> None:
    incident.inject("after-do-credit", "fail")
    incident.inject(place, "hang")
    incident.start()
    incident.await_failures(1)
    incident.run.rollback()
    incident.expect_hang("undoing")
    incident.follow(UNDO_HANGS, 1)
    incident.await_hang()
    for number in 1, 2, 3:
        incident.follow(GIVE_UP, number)
    assert incident.undo_by_hand() == in_effect
    assert incident.final_books() == UNDONE


def test_a_missing_worker_is_started(incident: Incident) -> None:
    incident.expect_diagnosis("worker +no worker has this run")
    incident.follow(NO_WORKER, 1)
    assert incident.final_books() == DONE


def test_an_idle_worker_that_hangs_without_its_lock_is_restarted(incident: Incident) -> None:
    incident.inject("before-do-credit", "hang")
    incident.start("--concurrency=1")
    incident.await_hang()
    incident.expire_sessions()
    wait_for(lambda: " idle " in incident.workers(), "the worker's new announcement")
    incident.expect_diagnosis("worker +no worker has this run")
    incident.follow(NO_WORKER, 2)
    incident.await_hang()
    incident.repair("before-do-credit")
    assert incident.final_books() == DONE


def test_a_lost_run_is_found_at_once_and_closed(tmp_path: Path) -> None:
    (statement,) = re.findall(r"```sql\n\s*(update.*?)```", (DOCS / PAGE).read_text(), re.S)
    (close,) = steps_under(PAGE, LOST)
    ((_, command),) = close.blocks
    path = tmp_path / "shop.db"
    checkout = Saga("checkout", db=sql.Database(lambda: sqlite3.connect(path)))
    checkout.wait_for("paid", timeout=600)
    with closing(sqlite3.connect(path)) as db:
        sql.setup(db)
        with db:
            sql.saga(db, checkout, key="42")
        with MemoryCluster() as former, former.client() as client:
            sql.recover(client, db)
            checkout.work(client, once=True)
        with MemoryCluster() as cluster, cluster.client() as client:
            sql.recover(client, db)
            assert sql.status(db, checkout, "42").state == "waiting"
            with db:
                db.execute(statement)
            sql.recover(client, db)
        assert sql.status(db, checkout, "42").state == "lost"
        run(*command.replace("DSN", f"sqlite:///{path}").split()[1:])
        assert sql.status(db, checkout, "42").state == "aborted"
