"""Short intervals for a poller's member."""

import pytest

from raftcoord.client.pollers import member


@pytest.fixture(autouse=True)
def _short_intervals(monkeypatch):
    for name in "CHECK_INTERVAL", "STATUS_CHECK", "STATUS_INTERVAL":
        monkeypatch.setattr(member, name, 0.01)
