"""The cases of Python programs run without their peers, and the reports show them."""

import shutil
from contextlib import closing
from dataclasses import replace
from itertools import islice
from pathlib import Path

import pytest

from bench.folders import DATA
from bench.load import clients, etcd_client
from bench.load.jobs import EMPTY_WINDOW, Job
from bench.main import MANUAL, QUICK, main
from bench.orders import measure, report
from bench.report import brief, manual
from bench.report.pages import fill
from bench.report.results import OURS, Figure, Sample
from bench.scenarios import ALL, Selected
from bench.scenarios.loads import LEADER_CHANGED
from bench.systems.etcd import Etcd
from bench.systems.raftcoord import Raftcoord
from bench.workers import postgres
from cluster.environment import ROOT
from tests import debian
from tests.bench.samples import results


@pytest.mark.slow
def test_watch_list_export_and_import_run(tmp_path: Path) -> None:
    system = Raftcoord(tmp_path)
    with closing(ALL["programs"]) as scenario:
        cases = scenario.cases(replace(QUICK, seconds=1.5))
        samples = {case.label: case.measures[OURS](system, 0) for case in cases}
    assert list(samples) == [
        "a watch sees a put",
        *(f"{verb} 200 keys" for verb in ("list", "export", "import")),
    ]
    for sample in samples.values():
        # On a busy machine, the window may be too short for one operation.
        assert sample.errors.keys() <= {EMPTY_WINDOW, LEADER_CHANGED}
        assert sample.value > 0 or sample.errors


@pytest.mark.slow
def test_each_step_of_an_order_and_a_checkout_runs_once() -> None:
    debian.program(postgres.programs, "PostgreSQL", "postgresql")
    loads = report.TINY[::2]
    samples = measure.measure(loads, DATA, print, rounds=1, with_dbos=False, anywhere=True)
    assert [load.saga for load, _ in samples] == ["order", "checkout"]
    assert all(sample.value > 0 and sample.cpu > 0 for (sample,) in samples.values())


@pytest.mark.parametrize(("operation", "distinct"), [("queue", 1), ("lock", 2), ("new", 6)])
def test_names_of_two_callers_in_three_cycles(operation: str, distinct: int) -> None:
    job = Job(OURS, operation, host="", port=0, callers=2, seconds=1, warmup=0, prefix="p")
    names = {name for caller in (0, 1) for name in islice(clients._names(job, caller), 3)}
    assert len(names) == distinct


def test_pages_show_the_cases_of_python_programs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each system has one invented rate, in just the cases that `--manual` would measure."""
    monkeypatch.setattr(etcd_client, "missing", lambda: None)
    rates = {OURS: 600, "etcd": 300, "redis": 1_200, "zookeeper": 100, "DBOS": 200}
    found = results(
        *(
            Figure(name, case.label, system, ALL[name].unit, True, [Sample(rates[system])])
            for name, labels in manual.cases().items()
            for case in Selected(ALL[name], labels).cases(MANUAL)
            for system in case.measures
        )
    )
    sides = [(load, system) for load in report.FULL for system in (OURS, "DBOS")]
    found.parts["orders"] = report.part({side: [Sample(rates[side[1]])] for side in sides})

    def filled(page: str, *sections: str) -> str:
        copy = Path(shutil.copy(ROOT / page, tmp_path))
        assert fill(copy, found, sections) == len(sections)
        return copy.read_text(encoding="utf-8")

    page = filled("docs/internals/performance.md", "etcd_clients", "programs", "orders")
    assert manual.MISSING not in page
    assert "| 64 tasks, new names | 600 | 300 | 2.0 |" in page
    assert "| list 20,000 keys | etcd | 300 | 2.0 |" in page
    assert "| checkout, 150 at once | 600 | 200 | 3.0 |" in page
    for text, wording in (
        (filled("README.md", "brief"), brief.ENGLISH),
        (filled("docs/zh.md", "brief_zh"), brief.CHINESE),
    ):
        assert manual.MISSING not in text
        assert f"| {wording.rates['thread']} | 600 | etcd: 300 | 2.0" in text
        assert f"| {wording.rates['tasks']} | 600 | etcd: 300 | 2.0" in text
        assert f"| {wording.rates['sagas']} | 600 | DBOS: 200 | 3.0" in text
        assert f"| {wording.rates['checkouts']} | 600 | DBOS: 200 | 3.0" in text


@pytest.mark.parametrize(
    ("has_grpcio", "advice"), [(False, "pip install grpcio"), (True, "needs etcd 3.5 or newer")]
)
def test_manual_rejects_an_old_etcd_and_a_missing_client(
    has_grpcio: bool,
    advice: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(Etcd, "installed", lambda: True)
    monkeypatch.setattr(Etcd, "version", lambda: "etcd 3.4.23")
    monkeypatch.setattr(etcd_client, "find_spec", lambda _: has_grpcio or None)
    assert main(["--manual", "--against", "etcd"]) == 1
    assert advice in capsys.readouterr().err
