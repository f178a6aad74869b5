"""Support for tests that need a particular operating system."""

import sys

import pytest

AS_DARWIN = """
import os
real = os.uname()
os.uname = lambda: os.uname_result(("Darwin", *real[1:]))
"""
"""A sitecustomize.py with which the product takes the paths that it takes on macOS."""


def require_linux(what):
    """Skip the running test on other systems, which lack `what`."""
    if sys.platform != "linux":
        pytest.skip(f"needs Linux for {what}")
