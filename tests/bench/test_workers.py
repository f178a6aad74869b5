"""The benchmark of workers runs both systems, and notices a cost that grows with the backlog."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from bench import parts
from bench.main import main
from bench.report.results import OURS
from bench.workers import measure, report
from bench.workers.measure import DBOS, DUE, WAITING, Value
from bench.workers.meter import Result, Times, processor_seconds
from raftcoord.system import LINUX
from tests.contrib.harness import packages, servers


def test_only_our_runs_bear_their_share_of_the_start_up() -> None:
    result = Result(start_up=Times(8, 16, 24), window=Times(2, 4, 6), finished=3)
    assert measure.per_run(result, system=OURS, runs=2, backlog=16) == Times(1.5, 3, 4.5)
    assert measure.per_run(result, system=DBOS, runs=2, backlog=16) == Times(1, 2, 3)


@pytest.mark.skipif(not LINUX, reason="reads /proc")
def test_processor_time_includes_running_and_exited_children() -> None:
    spin = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True); input()"
    before = processor_seconds([os.getpid()])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", spin], **pipes) as child:
        child.stdout.readline()
        running = processor_seconds([os.getpid()])
        child.communicate(b"\n")
    assert min(running, processor_seconds([os.getpid()])) - before >= 0.25


@pytest.mark.parametrize("growing", [None, DUE, WAITING])
def test_a_growing_cost_fails_the_run_and_the_page_gets_the_table(
    growing: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    values = [Value(DUE, 10, DBOS, Times(clock, 0.006, 0.002)) for clock in (0.01, 0.02, 0.04)]
    for state in DUE, WAITING:
        larger = Times(0.01, 0.003, 0.0021 if state == growing else 0.0019)
        values += 3 * [Value(state, 10, OURS, Times(0.01, 0.003, 0.001))]
        values += 3 * [Value(state, 100, OURS, larger)]
    monkeypatch.setattr(parts, "find_spec", lambda _: True)
    monkeypatch.setattr(report, "measure", lambda *_, **__: values)
    page = tmp_path / "page.md"
    page.write_text("<!-- bench: workers -->\n<!-- /bench -->\n", encoding="utf-8")
    status = main(["--workers", "--report", str(page)])
    assert status == capsys.readouterr().out.count("FAILED") == (growing is not None)
    row = "| 10 due | DBOS | 50 | 2.0 (1.0 to 4.0) | 6.0 | 2.0 | 0.50 (0.50 to 0.50) |"
    assert row in page.read_text(encoding="utf-8")


@pytest.mark.slow
def test_both_workers_are_measured_in_each_round(monkeypatch: pytest.MonkeyPatch) -> None:
    servers.programs()
    packages.load("dbos")
    monkeypatch.setenv("PYTHONPATH", str(packages.folder()), prepend=os.pathsep)
    sizes = replace(measure.TINY, rounds=2)
    with TemporaryDirectory() as data:
        Path(data).chmod(0o711)  # unlike `tmp_path`, PostgreSQL's user can enter it
        values = measure.measure(sizes, Path(data), print, with_dbos=True, anywhere=True)
    cases = [(DUE, OURS), (DUE, DBOS), (DUE, DBOS), (DUE, OURS), *2 * [(WAITING, OURS)]]
    assert [(value.state, value.system) for value in values] == cases
    assert all(value.times.clock > 0 and value.times.worker > 0 for value in values)
