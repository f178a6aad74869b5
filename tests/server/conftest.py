"""A fixture that repeats a test with either HTTP parser."""

import pytest


@pytest.fixture(params=["fast", "ordinary"])
def each_path(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test with either HTTP parser."""
    monkeypatch.setattr("tests.server.harness.FAST_PATH", request.param == "fast")
