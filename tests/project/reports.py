"""Pytest hooks for long runs: failures at once, and the processor time of each file.

`--durations` lists elapsed time, most of which a test of real nodes spends waiting. Waiting costs
the build little, because other tests run meanwhile.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest

from raftcoord.shared.system import LINUX

PROCESSOR_TIME = "processor time"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--early-failures", action="store_true", help="also print each failure when it happens"
    )
    parser.addoption(
        "--processor-times",
        type=int,
        metavar="N",
        help="list the N files that took the most processor time, with their child processes",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.early_failures and not hasattr(config, "workerinput"):
        config.pluginmanager.register(EarlyFailures(config))
    if config.option.processor_times:
        config.pluginmanager.register(ProcessorTimes())


class EarlyFailures:
    """Plugin for `--early-failures`. The captured output follows in pytest's summary."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            writer = self._config.get_terminal_writer()
            writer.write(f"\nFAILED {report.nodeid}\n{report.longreprtext}\n", flush=True)


class ProcessorTimes:
    """Plugin for `--processor-times`. A shared fixture counts for the first file that uses it."""

    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()
        self._measured = 0.0

    def pytest_collection_finish(self) -> None:
        self._measured = processor_time()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        try:
            return (yield)
        finally:
            if nextitem is None or nextitem.path != item.path:
                before = self._measured
                self._measured = processor_time()
                # A worker of xdist sends these properties with the report.
                item.user_properties.append((PROCESSOR_TIME, self._measured - before))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.fspath] += dict(report.user_properties).get(PROCESSOR_TIME, 0)

    def pytest_terminal_summary(
        self, terminalreporter: pytest.TerminalReporter, config: pytest.Config
    ) -> None:
        terminalreporter.section(f"{PROCESSOR_TIME}: {self._seconds.total():.0f} s in all files")
        for file, seconds in self._seconds.most_common(config.option.processor_times):
            terminalreporter.write_line(f"{seconds:6.1f} s  {file}")


def processor_time() -> float:
    """Return the seconds that this process and its descendants have used, except for daemons."""
    seconds = sum(os.times()[:4])  # includes the children that have been reaped
    if LINUX:
        from raftcoord.local.processes import descendants

        for process in descendants(os.getpid()):
            with suppress(OSError):  # it has ended
                fields = Path(f"/proc/{process.pid}/stat").read_bytes().rpartition(b")")[2].split()
                # utime, stime, cutime and cstime of proc(5)
                seconds += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return seconds
