"""Complete runs against a fake cluster: processes, kills, the report and the cleanup."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from bench import folders, runner
from bench.folders import data_folder
from bench.machine_info import in_memory
from bench.main import NAMES, main
from bench.report.results import Sample, read
from bench.runner import _Scheduler
from bench.scenarios import ALL, Case, Plan, Scenario
from bench.systems import KINDS
from bench.systems.nodes import Node
from bench.systems.processes import BenchError, Child, wait_for
from bench.systems.raftcoord import Raftcoord
from tests.bench.samples import results

ROOT = Path(__file__).resolve().parent.parent.parent
OURS = "raftcoord"


class FakeCluster(Raftcoord):
    """Fake nodes that implement the routes that the benchmark uses."""

    module = "tests.bench.stub"

    def _prepare(self, ports: Sequence[int]) -> list[Node]:
        mine = list(ports[::2])
        peer_list = ",".join(str(port) for port in mine)
        return [
            Node(
                Child(
                    f"n{port}",
                    [sys.executable, "-m", self.module, str(port), peer_list],
                    self.folder / f"{port}.log",
                    ROOT,
                ),
                port,
            )
            for port in mine
        ]

    def _after_first_start(self) -> None:
        (self.folder.parent.parent / "pids").write_text(
            " ".join(str(node.child.pid) for node in self.nodes), encoding="ascii"
        )


@pytest.fixture(autouse=True)
def _any_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow a temporary folder that is in memory."""
    monkeypatch.setattr(folders, "in_memory", lambda kind: kind == "refused")


@pytest.fixture
def make_believe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(KINDS, "raftcoord", FakeCluster)


def alive(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]
    except OSError:
        return False
    return state != "Z"


@pytest.mark.usefixtures("make_believe")
def test_a_run_measures_kills_reports_and_leaves_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data = tmp_path / "data"
    length = ["--seconds", "0.4", "--repeat", "2", "--kills", "2"]
    code = main(["--against", OURS, "--only", "locks,failover", *length, "--data", str(data)])
    shown = capsys.readouterr().out
    assert code == 0, shown
    found = read(data / "last.json")
    loads = [figure for figure in found.figures if figure.scenario == "locks"]
    places = [f"{where}, {n}" for where in ("leader", "follower") for n in (1, 16, 64, 256)]
    assert [figure.case for figure in loads] == places
    for figure in loads:
        assert len(figure.samples) == 2
        assert all(one.value > 0 < one.p50 <= one.p99 <= one.longest for one in figure.samples)
    killed, silent = (figure for figure in found.figures if figure.scenario == "failover")
    assert len(killed.samples) == len(silent.samples) == 2
    assert 0 < killed.value < 10
    assert found.errors == {}
    assert found.floor.in_place > 0
    assert found.surroundings["cores"] > 0
    for word in ("machine ", "disk ", "follower, 64", "killed (SIGKILL)", "p99 ms"):
        assert word in shown
    assert sorted(file.name for file in (data / "plots").iterdir()) == ["failover.svg", "locks.svg"]
    assert list(data.glob("run-*")) == []
    pids = (data / "pids").read_text(encoding="ascii").split()
    assert not any(alive(int(pid)) for pid in pids)


@pytest.mark.parametrize(
    ("name", "package"),
    [("etcd", "etcd-server"), ("redis", "redis-server"), ("zookeeper", "zookeeper")],
)
def test_missing_system_is_skipped_and_its_package_named(
    name: str, package: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert f"apt-get install {package}" in (KINDS[name].missing() or "")


@pytest.mark.parametrize("name", ["redis", "zookeeper"])
def test_a_missing_client_is_named_too(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(KINDS[name], "installed", lambda: True)
    monkeypatch.setattr(KINDS[name], "library", "no_such_library")
    assert "-m pip install no_such_library" in (KINDS[name].missing() or "")


class Ends(FakeCluster):
    module = "no.such.module"


def test_a_node_that_ends_by_itself_stops_the_run_with_its_last_words(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(KINDS, "raftcoord", Ends)
    code = main(["--against", OURS, "--quick", "--data", str(tmp_path / "data")])
    said = capsys.readouterr().err
    assert code == 1
    assert "exited" in said
    assert "No module named" in said


INTERRUPTED = """
import sys
from bench import folders
from bench.main import main
from bench.systems import KINDS
from tests.bench.test_run import FakeCluster
KINDS["raftcoord"] = FakeCluster
folders.in_memory = lambda kind: False
wanted = ["--against", "raftcoord", "--only", "locks", "--seconds", "60"]
sys.exit(main([*wanted, "--data", sys.argv[1]]))
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_nothing_outlives_an_interrupted_run(tmp_path: Path, number: signal.Signals) -> None:
    data = tmp_path / "data"
    bench = subprocess.Popen(
        [sys.executable, "-c", INTERRUPTED, str(data)], cwd=ROOT, stderr=subprocess.PIPE, text=True
    )
    try:
        assert bench.stderr is not None
        for line in bench.stderr:
            if "round 1 of" in line:
                break
        pids = [int(pid) for pid in (data / "pids").read_text(encoding="ascii").split()]
        assert all(alive(pid) for pid in pids)
        bench.send_signal(number)
        code = bench.wait(60)
    finally:
        bench.kill()
        bench.wait()
    expected = -signal.SIGKILL if number == signal.SIGKILL else 130
    assert code == expected
    deadline = time.monotonic() + 60
    while any(alive(pid) for pid in pids) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not any(alive(pid) for pid in pids)
    if number == signal.SIGKILL:
        # The next run removes the leftover data.
        assert list(data.glob("run-*")) != []
        with data_folder(data):
            assert len(list(data.glob("run-*"))) == 1
    assert list(data.glob("run-*")) == []


def test_the_data_of_a_run_that_goes_on_is_left_alone(tmp_path: Path) -> None:
    with data_folder(tmp_path) as one:
        with data_folder(tmp_path) as other:
            assert one.exists()
            assert one != other
        assert one.exists()
    assert (tmp_path / ".gitignore").read_text(encoding="ascii") == "*\n"


def test_data_in_memory_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folders, "file_system", lambda folder: "refused")
    assert in_memory("tmpfs")
    with pytest.raises(BenchError, match="held in memory"):
        with data_folder(tmp_path):
            pytest.fail("it was accepted")


def test_a_child_is_only_ever_the_one_that_was_started(tmp_path: Path) -> None:
    child = Child("sleeper", ["sleep", "60"], tmp_path / "log", tmp_path)
    child.stop()  # never started: nothing to signal
    child.start()
    first = child.pid
    with pytest.raises(BenchError, match="already runs"):
        child.start()
    child.kill()
    child.wait()
    assert not child.alive
    child.start()
    assert child.pid != first
    child.stop()
    assert child.pid is None
    with pytest.raises(BenchError, match="cannot start nobody"):
        Child("nobody", ["/no/such/program"], tmp_path / "log", tmp_path).start()


def test_child_gets_sigterm_before_sigkill(tmp_path: Path) -> None:
    script = 'trap "echo bye; exit 0" TERM; echo up; while :; do sleep 0.05; done'
    child = Child("polite", ["sh", "-c", script], tmp_path / "log", tmp_path)
    child.start()
    wait_for("the shell's start", lambda: child.log_tail() == "up", 60)
    child.stop()
    assert child.log_tail() == "up\nbye"
    assert child.cpu_seconds() == 0


def test_list_prints_the_scenarios(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"]) == 0
    said = capsys.readouterr().out
    assert all(f"{name} " in said for name in NAMES)
    with pytest.raises(SystemExit):
        main(["--only", "locks,nothing"])
    assert "'nothing' is not one of production, locks, " in capsys.readouterr().err


class Counting(Scenario):
    """Scenario that counts its rounds."""

    name, title, unit = "counting", "rounds", "rounds"
    rounds = 0

    def cases(self, plan: Plan) -> Iterator[Case]:
        self.rounds += 1
        yield Case("one", libraries={"raftcoord": lambda: Sample(1.0)})


@pytest.mark.parametrize(("minutes", "rounds"), [(0.0, 1), (1.0, 5)])
def test_no_further_round_is_begun_that_has_no_time(minutes: float, rounds: int) -> None:
    counting = Counting()
    plan = Plan(repeat=5, minutes=minutes)
    _Scheduler(results(), plan, {}, lambda text: None, time.monotonic()).rounds([counting])
    assert counting.rounds == rounds


def test_failed_and_skipped_scenarios_do_not_stop_the_run() -> None:
    class Failing(Counting):
        name = "failing"

        def cases(self, plan: Plan) -> Iterator[Case]:
            def fail() -> Sample:
                raise BenchError("the node is gone")

            yield Case("one", libraries={"raftcoord": fail})

    found = results()
    systems = {OURS: KINDS[OURS](Path("unused"))}
    for minutes in (1.0, 0.0):
        plan = Plan(minutes=minutes)
        _Scheduler(found, plan, systems, lambda text: None, time.monotonic()).once(Failing())
    assert found.errors == {"failing, one: the node is gone": 1}
    assert found.skipped == {"failing": "failing: there was no time"}


def test_time_is_reserved_for_the_scenarios_that_fill_the_systems(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    class Once(Counting):
        name, repeats = "once", False

    class Fills(Once):
        name, fills = "fills", True

    clock = iter([0.0] + [45.0] * 100)
    monkeypatch.setattr(runner, "monotonic", lambda: next(clock))
    found = results()
    runner.run(found, Plan(minutes=1.0), [Once(), Fills()], {}, lambda text: None)
    assert found.skipped == {"once": "once: there was no time"}


SHORT = [
    *("--quick", "--seconds", "1", "--kills", "1", "--locks", "500"),
    *("--sessions", "60", "--watchers", "9"),
]
"""Long enough for some responses on a busy machine."""


@pytest.mark.slow
def test_our_own_nodes_are_measured_in_every_way(tmp_path: Path) -> None:
    code = main(["--against", OURS, *SHORT, "--data", str(tmp_path)])
    found = read(tmp_path / "last.json")
    assert found.errors == {}
    assert code == 0
    assert {figure.scenario for figure in found.figures} == set(ALL)
    # So few locks may fit into memory that the nodes already have.
    assert all(figure.value > 0 for figure in found.figures if figure.scenario != "memory")
    assert all(one.typical("of_capacity") for one in found.figures if one.scenario == "overload")
    for spent in found.stages.values():
        assert spent["state machine: applying entries"] > 0
        assert 20 < sum(spent.values()) < 100_000
    assert list(tmp_path.glob("run-*")) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "scenarios"),
    [
        ("etcd", "production,contended,reads,watchers,sessions,failover,restart,download,backup"),
        ("redis", "clients,contended"),
        ("zookeeper", "clients,contended"),
    ],
)
def test_a_real_peer_is_measured(name: str, scenarios: str, tmp_path: Path) -> None:
    if missing := KINDS[name].missing():
        pytest.skip(missing)
    main(["--against", name, "--only", scenarios, *SHORT, "--data", str(tmp_path)])
    found = read(tmp_path / "last.json")
    theirs = [figure for figure in found.figures if figure.system == name]
    assert {figure.scenario for figure in theirs} == set(scenarios.split(","))
    assert [figure for figure in theirs if figure.errors or not figure.value > 0] == []
