"""The unit of the processor time by node, on nodes whose times are given."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench.scenarios import stages


def test_figure_is_the_microseconds_of_one_cycle(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def node(*seconds: float) -> SimpleNamespace:
        return SimpleNamespace(port=1, child=SimpleNamespace(cpu_seconds=iter(seconds).__next__))

    system = SimpleNamespace(name="raftcoord", roles=lambda: (node(5, 8), [node(2, 3)]))
    monkeypatch.setattr(stages, "Raftcoord", lambda _: system)
    monkeypatch.setattr(stages, "running", nullcontext)
    monkeypatch.setattr(stages, "generate", lambda _: SimpleNamespace(total=10_000))
    found = stages.stages(SimpleNamespace(seconds=1), tmp_path)
    assert found == {"the leader": {"process": 300}, "a follower": {"process": 100}}
