"""Pytest hooks that turn skips into failures if `RAFTCOORD_FORBID_SKIPS` is set."""

from __future__ import annotations

import os
import re
from collections.abc import Generator
from typing import TypeVar

import pytest

FORBID_SKIPS = "RAFTCOORD_FORBID_SKIPS"
MACHINE_LIMITS = re.compile(
    r"there is no IPv6|no tmpfs can be mounted|the right to make a PID namespace|RWF_DSYNC"
    r"|has no birth times"
)
"""Reasons that stay allowed, because no installation removes them."""

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def _fail_if_skipped(report: Report) -> Report:
    if os.environ.get(FORBID_SKIPS) and report.skipped and isinstance(report.longrepr, tuple):
        file, line, reason = report.longrepr
        if not MACHINE_LIMITS.search(reason):
            report.outcome = "failed"
            report.longrepr = f"{reason} ({file}:{line}); {FORBID_SKIPS} forbids this skip"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _fail_if_skipped((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_if_skipped((yield))
