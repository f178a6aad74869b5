"""The soak test measures real nodes and reports growth, elections and errors."""

from __future__ import annotations

import asyncio
from pathlib import Path

from bench.scenarios.steady.preload import PreloadedRaftcoord
from bench.soak import WARM, Minute, Soak, run
from bench.systems.nodes import running

HERE: dict[str, object] = {"cpu": "Abacus", "cores": 2}


def made(sizes: list[float], term: int = 3, errors: dict[str, int] | None = None) -> Soak:
    minutes = [
        Minute({"n1": 70.0, "n2": size}, 1000, 9.0, term, errors or {}, 90.0) for size in sizes
    ]
    return Soak(HERE, 3, minutes)


def test_soak_serves_the_mix_on_the_steady_state(tmp_path: Path) -> None:
    said: list[int] = []
    system = PreloadedRaftcoord(tmp_path / "nodes", 0.01)
    with running([system]):
        found = asyncio.run(run(system, 2, lambda soak: said.append(len(soak.minutes)), length=2.0))
    assert said == [1, 2]
    assert found.records == {"keys": 6_000, "slots": 8_640, "sagas": 5_400}
    assert not any(minute.errors for minute in found.minutes)
    assert sum(minute.done for minute in found.minutes) > 0
    last = found.minutes[-1]
    assert all(20 < size <= last.peak + 5 < 500 for size in last.resident.values())


def test_growing_node_is_reported() -> None:
    warm = [50.0 + 5 * minute for minute in range(WARM)]
    assert made(warm).growth() is None
    assert not list(made([*warm, *[100.0] * 20]).faults())
    assert list(made([*warm, *[100.0] * 10, *[115.0] * 10]).faults()) == ["n2 grew by 15%"]


def test_elections_and_errors_are_faults() -> None:
    said = list(made([50.0], 5, {"acquire: 500": 2}).faults())
    assert said == ["elections without a node failure: 2", "2 × acquire: 500"]
