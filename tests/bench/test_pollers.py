"""The benchmark of pollers runs real workers, and notices each regression."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from bench import parts
from bench.main import main
from bench.pollers import measure, report
from bench.pollers.measure import FULL, TINY, Deployment, Steady
from bench.pollers.rounds import Logged, moves_in
from bench.pollers.site import site_in
from raftcoord.system import LINUX
from tests.contrib.harness import packages, servers

PREMATURE_HANDOVER = """
from raftcoord.client.pollers.schedule import Schedule

release = Schedule.release
Schedule.release = lambda self, force: release(self, force=True)
"""


def test_only_rounds_of_one_key_in_two_workers_overlap() -> None:
    def logged(began: float, ended: float, *, key: int, worker: int) -> Logged:
        return Logged(began, ended, key, worker, has_failed=False)

    orderly = [logged(0, 5, key=1, worker=1), logged(1, 2, key=2, worker=2)]
    orderly.append(logged(5, 6, key=1, worker=2))
    assert moves_in(orderly) == (1, 0)
    within_the_first = [logged(3, 4, key=1, worker=3), logged(1, 2, key=1, worker=3)]
    assert moves_in(orderly + within_the_first) == (2, 2)


@pytest.mark.parametrize(
    ("window", "deployment", "missed"),
    [
        ({"workers": 1.19, "threads": 21, "requests": 12}, {}, None),
        ({"workers": 1.21}, {}, "a round costs"),
        ({"servers": 1.5}, {}, "a round costs"),
        ({"threads": 22}, {}, "threads"),
        ({"sockets": 17}, {}, "sockets"),
        ({"connections": 31}, {}, "database connections"),
        ({"requests": 13}, {}, "requests"),
        ({}, {"overlaps": 1}, "none of 18 keys"),
        ({}, {"failed": 1}, "none of 18 keys"),
        ({}, {"moves": 0}, "none of 18 keys"),
    ],
)
def test_a_regression_fails_the_run_and_the_page_gets_the_table(
    window: dict[str, Any],
    deployment: dict[str, Any],
    missed: str | None,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    small = Steady(FULL.small, 10, 1_000, 1, 1, threads=20, sockets=15, connections=30, requests=6)
    windows = [small._replace(load=FULL.idle), small, small._replace(load=FULL.large, **window)]
    deployed = Deployment(FULL.deployed[0], 500, failed=0, moves=9, overlaps=0)
    monkeypatch.setattr(parts, "find_spec", lambda _: True)
    monkeypatch.setattr(report, "measure", lambda *_: (windows, [deployed._replace(**deployment)]))
    page = tmp_path / "page.md"
    page.write_text("<!-- bench: pollers -->\n<!-- /bench -->\n", encoding="utf-8")
    status = main(["--pollers", "--report", str(page)])
    printed = capsys.readouterr().out
    assert status == printed.count("FAILED") == printed.count(f"FAILED  {missed}") == bool(missed)
    written = page.read_text(encoding="utf-8")
    assert "| 2,000 | 0 s | 100 | 1.0 | 1.0 | 20 | 15 | 30 | 6 |" in written
    assert ["18", "0.5", "s", "500"] in [line.split()[:4] for line in printed.splitlines()]


@pytest.fixture
def folder(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Provide a folder for data, which is in the workers' PYTHONPATH."""
    if not LINUX:
        pytest.skip("reads /proc")
    servers.programs()
    packages.load("psycopg_pool")
    with TemporaryDirectory() as data:
        Path(data).chmod(0o711)  # unlike `tmp_path`, PostgreSQL's user can enter it
        for path in data, str(packages.folder()):
            monkeypatch.setenv("PYTHONPATH", path, prepend=os.pathsep)
        yield Path(data)


@pytest.mark.slow
def test_real_workers_are_measured(folder: Path) -> None:
    windows, (deployed,) = measure.measure(TINY, folder, lambda _: None, anywhere=True)
    assert [each.load for each in windows] == [TINY.idle, TINY.small, TINY.large]
    assert all(min(each.rounds, each.workers, each.threads) > 0 for each in windows[1:])
    assert (deployed.moves > 0, deployed.overlaps, deployed.failed) == (True, 0, 0)


@pytest.mark.slow
def test_the_fence_does_not_hide_a_premature_handover(folder: Path) -> None:
    with site_in(folder) as site:
        (folder / "sitecustomize.py").write_text(PREMATURE_HANDOVER)
        assert measure.deploy(site, TINY.deployed[0], TINY.stage).overlaps > 0
