"""Fixtures shared by the server tests."""

import pytest

from raftcoord.commands import LEVELS
from raftcoord.machine.store.tables import LEVEL, Store


def begin_at(level: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Start new state machines at this feature level."""
    at = property(lambda store: store.counters.get(LEVEL, level))
    monkeypatch.setattr(Store, "level", at)


@pytest.fixture
def highest_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test at the feature level that a new cluster soon reaches, instead of level 1."""
    begin_at(LEVELS.highest, monkeypatch)


@pytest.fixture(params=[1, LEVELS.highest], ids=["level 1", "highest level"])
def each_level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with and without batches."""
    begin_at(request.param, monkeypatch)


@pytest.fixture(params=["fast", "ordinary", "fast at level 1"])
def each_path(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with either HTTP parser, and at level 1, which has no batches."""
    monkeypatch.setattr("tests.server.harness.FAST_PATH", request.param != "ordinary")
    begin_at(1 if request.param == "fast at level 1" else LEVELS.highest, monkeypatch)
