"""Fixtures that repeat a test with and without batches, and with either HTTP parser."""

import pytest

from raftcoord.commands import LEVELS


@pytest.fixture(params=[1, LEVELS.highest], ids=["level 1", "highest level"])
def each_level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with and without batches."""
    monkeypatch.setattr("tests.server.harness.LEVEL", request.param)


@pytest.fixture(params=["fast", "ordinary", "fast at level 1"])
def each_path(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with either HTTP parser, and at level 1, which has no batches."""
    monkeypatch.setattr("tests.server.harness.FAST_PATH", request.param != "ordinary")
    if request.param == "fast at level 1":
        monkeypatch.setattr("tests.server.harness.LEVEL", 1)
