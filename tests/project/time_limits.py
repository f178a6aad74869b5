"""Pytest hooks that end a test process which ignores the time limit of pytest-timeout.

pytest-timeout fails a test by an exception in its main thread; its fixtures still clean up. That
does not help if the test swallows the exception, if its cleanup hangs, or if a thread keeps the
process alive after the last test. These hooks then print all stacks and end the process; xdist
reports the test by name and runs the remaining tests in a new process.
"""

from __future__ import annotations

import faulthandler
import os
from collections.abc import Generator

import pytest

from tests.project.tiers import NEED_PROGRAMS

TIME_LIMIT = 240.0
"""Seconds for one test with its fixtures; `--timeout` and the mark `timeout` override it."""
LONG_TIME_LIMIT = 900.0
"""Seconds for a test that is marked `slow` or may have to install system packages."""
UNCAPTURED_STDERR = pytest.StashKey[int]()


def _limit_of(item: pytest.Item) -> float:
    """Return the seconds after which pytest-timeout fails the test; 0: no limit."""
    marker = item.get_closest_marker("timeout")
    return float(marker.args[0] if marker else item.config.option.timeout)


def _end_process_in(config: pytest.Config, seconds: float) -> None:
    if seconds > 0:
        faulthandler.dump_traceback_later(seconds, exit=True, file=config.stash[UNCAPTURED_STDERR])


@pytest.hookimpl(tryfirst=True)  # pytest-timeout reads the option in its own hook
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("timeout", None) is None:
        config.option.timeout = TIME_LIMIT
    config.stash[UNCAPTURED_STDERR] = os.dup(2)


def pytest_itemcollected(item: pytest.Item) -> None:
    is_long = item.get_closest_marker("slow") or item.nodeid.startswith(NEED_PROGRAMS)
    if is_long and item.config.option.timeout and not item.get_closest_marker("timeout"):
        item.add_marker(pytest.mark.timeout(LONG_TIME_LIMIT))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    _end_process_in(item.config, 1.5 * _limit_of(item))
    try:
        return (yield)
    finally:
        faulthandler.cancel_dump_traceback_later()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None, object, object]:
    # Pytest and pytest-timeout cancel their timers as soon as a test fails.
    _end_process_in(item.config, _limit_of(item) / 2)
    return (yield)


def pytest_unconfigure(config: pytest.Config) -> None:
    # At exit, the interpreter waits for non-daemon threads.
    _end_process_in(config, config.option.timeout / 2)
