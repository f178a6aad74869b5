"""The clock that measures leases."""

import runpy
import time

import pytest

from raftcoord.client.runtime import clock


def test_the_clock_counts_sleep_on_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    """On macOS, `time.monotonic` stops during sleep and CLOCK_MONOTONIC does not."""
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    monkeypatch.setattr(time, "clock_gettime", {time.CLOCK_MONOTONIC: 7.0}.__getitem__)
    assert runpy.run_path(clock.__file__)["now"]() == 7.0
