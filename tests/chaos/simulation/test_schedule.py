"""Generating, saving, reading and running fault schedules."""

from collections import Counter
from pathlib import Path
from typing import cast

import pytest

from chaos.history import Unreadable
from chaos.simulation import schedule
from chaos.simulation.cluster.world import World
from chaos.simulation.faults import FAULTS, Fault, FaultContext
from chaos.simulation.outcome import Step
from chaos.simulation.profiles import PROFILES, Profile, replace
from chaos.simulation.runtime.loop import VirtualLoop
from chaos.simulation.schedule import Nemesis, draw, read, write

THREE = PROFILES["three"]


def test_seed_is_one_schedule() -> None:
    assert draw(7, THREE) == draw(7, THREE)
    assert draw(7, THREE) != draw(8, THREE)
    for seed in range(50):
        steps = draw(seed, THREE)
        times = [step.at for step in steps]
        assert times == sorted(times)
        assert all(schedule.WARMUP < at < THREE.seconds for at in times)
        assert {step.fault for step in steps} <= FAULTS.keys()


def test_fault_mix_varies_between_seeds() -> None:
    counts = [Counter(step.fault for step in draw(seed, THREE)) for seed in range(300)]
    totals = sorted(count.total() for count in counts)
    assert totals[30] * 3 < totals[270]
    seen = Counter(fault for count in counts for fault in count)
    assert seen.keys() == {name for name, fault in FAULTS.items() if fault.weight}
    assert max(seen.values()) < 250
    most = [max(count.values()) / count.total() for count in counts if count.total() > 10]
    assert max(most) > 0.25


def test_weights_of_a_profile_are_kept() -> None:
    profile = replace(THREE, seconds=2000.0, faults={"kill": 3, "split": 1, "wipe": 0})
    count = Counter(step.fault for step in draw(1, profile))
    assert count.keys() == {"kill", "split"}
    assert 2.4 < count["kill"] / count["split"] < 3.7
    mean = count.total() / 2000
    assert 1 / mean == pytest.approx(profile.pause, rel=0.1)
    assert draw(1, replace(THREE, faults={"kill": 0})) == ()


def test_profile_with_an_unknown_fault() -> None:
    with pytest.raises(ValueError, match="unknown fault 'rain'"):
        draw(1, Profile("wet", faults={"rain": 1}))


def test_saved_schedule_is_read_as_it_was(tmp_path: Path) -> None:
    steps = draw(3, THREE)
    assert len(steps) > 5
    file = tmp_path / "schedule"
    write(file, steps)
    assert read(file) == steps
    write(file, ())
    assert read(file) == ()
    file.write_text('\n{"at": 1, "fault": "kill", "seed": 2}\n\n')
    assert read(file) == (Step(1.0, "kill", 2),)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('{"at": 2.0, "fault": "kill"}', "missing required field `seed`"),
        ('{"at": 2.0, "fault": "kill", "seed": 1, "victim": "n1"}', "unknown field `victim`"),
        ('{"at": 2.0, "fault": "rain", "seed": 1}', "unknown fault 'rain'; choose from"),
        ('{"at": -1.0, "fault": "kill", "seed": 1}', "`at` must be between 0 and 86400"),
        ('{"at": 0.5, "fault": "kill", "seed": 1}', "before the previous step, at 1"),
        ('{"at": 2.0, "fault": "kill", "seed": -1}', "`seed` must not be negative"),
        ("kill n1", "JSON is malformed"),
        ('{"at": 2.0, "fault": "\udcff", "seed": 1}', "utf-8"),
    ],
)
def test_unreadable_schedule_is_refused_with_line_and_reason(
    tmp_path: Path, line: str, reason: str
) -> None:
    file = tmp_path / "schedule"
    good = '{"at": 1.0, "fault": "kill", "seed": 1}'
    file.write_bytes(f"{good}\n\n{line}\n".encode(errors="surrogateescape"))
    with pytest.raises(Unreadable) as error:
        read(file)
    assert error.value.line == 3
    assert reason in error.value.reason
    assert str(error.value).startswith(f"{file}, line 3: ")


class _StubWorld:
    """Stub of a world with only a loop, and fake faults that log their actions."""

    def __init__(self) -> None:
        self.log: list[tuple[float, str]] = []
        self.loop = VirtualLoop(1)
        self.reports: list[tuple[str, str]] = []

    def say(self, text: str) -> None:
        self.log.append((round(self.loop.time() - 1000, 3), text))

    def note_fault(self, name: str, detail: str) -> None:
        self.reports.append((name, detail))

    def begins(self, ctx: FaultContext) -> bool:
        self.say(f"begin {ctx.rng.randrange(1000)}")
        ctx.note("n1")
        ctx.after(1.0, self.say, "more")
        ctx.until(2.0, self.say, "end")
        return True

    def never(self, ctx: FaultContext) -> bool:
        return False


@pytest.fixture
def stub(monkeypatch: pytest.MonkeyPatch) -> _StubWorld:
    stub = _StubWorld()
    for do in (stub.begins, stub.never):
        monkeypatch.setitem(FAULTS, do.__name__, Fault(do.__name__, do, 1))
    return stub


def test_steps_are_done_at_their_times_each_with_its_own_draws(stub: _StubWorld) -> None:
    steps = (Step(1.0, "begins", 5), Step(1.5, "never", 6), Step(2.5, "begins", 5))
    nemesis = Nemesis(cast(World, stub), steps)
    stub.loop.run_until(1010)
    drawn = stub.log[0][1]
    assert stub.log == [
        (1.0, drawn),
        (2.0, "more"),
        (2.5, drawn),
        (3.0, "end"),
        (3.5, "more"),
        (4.5, "end"),
    ]
    assert nemesis.done == {"begins": 2}
    assert stub.reports == [("begins", what) for what in ("n1", "n1", "over", "over")]
    nemesis.end()
    assert len(stub.log) == 6


def test_stopping_the_nemesis_undoes_faults_and_starts_no_more(stub: _StubWorld) -> None:
    steps = (Step(1.0, "begins", 5), Step(1.2, "begins", 6), Step(3.0, "begins", 7))
    nemesis = Nemesis(cast(World, stub), steps)
    stub.loop.run_until(1001.5)
    assert len(stub.log) == 2
    nemesis.end()
    assert [text for _, text in stub.log[2:]] == ["end", "end"]
    stub.loop.run_until(1010)
    assert len(stub.log) == 4
    assert nemesis.done == {"begins": 2}
