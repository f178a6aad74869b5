"""Fixtures for the tests of sagas."""

import pytest

from raftcoord.commands import RUN_CLAIMS
from raftcoord.testing import MemoryCluster


@pytest.fixture
def without_claims(monkeypatch):
    """Start this test's cluster at the last feature level at which workers list their runs."""
    monkeypatch.setattr(MemoryCluster, "_level", RUN_CLAIMS - 1)
