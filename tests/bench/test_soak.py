"""The soak test measures real nodes and reports growth, elections and errors."""

from __future__ import annotations

import asyncio
from pathlib import Path
from xml.etree import ElementTree

import pytest
from msgspec import json

from bench.report.pages import fill
from bench.scenarios.steady.preload import PreloadedRaftcoord
from bench.soak import WARM, Minute, Soak, main, run
from bench.systems.nodes import running
from tests.bench.samples import results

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


def test_a_page_is_written_and_stays(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page, file = tmp_path / "page.md", tmp_path / "soak.json"
    places = (
        "<!-- bench: soak -->\n<!-- /bench -->\n<!-- bench: machine -->\nold\n<!-- /bench -->\n"
    )
    page.write_text(places, encoding="utf-8")
    file.write_bytes(json.encode(made([70.0] * 30)))
    assert main([str(file), "--report", str(page)]) == 0
    text = page.read_text(encoding="utf-8")
    assert "30 minutes on Abacus, 2 cores: 30,000 operations, 0 errors, 0 elections, and no" in text
    assert "| 30 | 70.0 | 70.0 | 90.0 | 1,000 | 9.00 |" in text
    assert "\nold\n" in text
    root = ElementTree.parse(tmp_path / "page" / "soak.svg").getroot()
    name = "{http://www.w3.org/2000/svg}"
    assert len(root.findall(f"{name}polyline")) == 2
    assert "n2: first 70.0" in (root.findtext(f"{name}desc") or "")

    assert fill(page, results()) == 1  # a benchmark report keeps the soak section
    assert "30,000 operations" in page.read_text(encoding="utf-8")

    file.write_bytes(json.encode(made([70.0], term=4)))
    assert main([str(file)]) == 1
    assert "without a node failure: 1" in capsys.readouterr().err
    file.write_text("{}", encoding="ascii")
    assert main([str(file)]) == 1
    assert "is not a result of `python3 -m bench.soak`" in capsys.readouterr().err
