"""Skips for tests that need a particular operating system."""

import sys

import pytest


def require_linux(what):
    """Skip the running test on other systems, which lack `what`."""
    if sys.platform != "linux":
        pytest.skip(f"needs Linux for {what}")
