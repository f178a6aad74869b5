"""Pytest hooks that divide the tests into tiers, by giving them marks.

- `basic`: the test is neither marked `slow` nor in `FULL_ONLY`. It cannot install anything, so a
  test in the wrong tier fails even where its program is present.
- `quick`: the basic tests that `python3 -m tests` runs. `COSTLY` and `SAMPLED` keep them within
  three minutes on two cores.
- `computing`: the test is in `COMPUTING`.

The full build runs all tiers. These hooks also set the order of its files.
"""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import NoReturn

import pytest

from tests import debian
from tests.project.runner import ROOT

NEED_PROGRAMS = ("tests/console/", "tests/contrib/")
"""Their tests install a browser, databases and proxies."""
FULL_ONLY = (
    *NEED_PROGRAMS,
    # They spend most of their time on starting nodes and other processes.
    "tests/bench/",
    "tests/chaos/",
    "tests/cli/test_lock_run.py",
    "tests/cli/test_lock_run_habits.py",
    "tests/client/programs/",
    "tests/client/runtime/test_imports.py",
    "tests/client/transport/test_failover.py",
    "tests/cluster/",
    "tests/platforms/",
    "tests/project/test_examples.py",
    "tests/project/test_operator_pages.py",
    "tests/server/operations/test_traces.py",
    "tests/server/process/test_lost_files.py",
    "tests/server/process/test_process.py",
    # It runs the released builds.
    "tests/machine/compatibility/test_released.py",
    # Each takes about 8 s of processor time.
    "tests/consensus/storage/test_journal_crashes.py::test_killed_at_every_operation",
    "tests/server/connections/test_attacks.py::test_frames_are_not_kept",
    "tests/server/connections/test_parsers_agree.py::test_odd_requests",
)
BASIC_EXCEPTIONS = (
    "tests/bench/test_stats.py",
    "tests/chaos/checkers/test_scenarios.py",
    "tests/console/test_serving.py",
    "tests/console/test_texts.py",
    # Some of its cases need Python 3.12, and CI runs the other tests on 3.11.
    "tests/contrib/sqlite/test_sqlite.py",
    # Three real nodes, whose leader is killed.
    "tests/cluster/test_real_faults.py::test_the_leader_is_killed_under_load",
    "tests/cluster/test_real_nodes.py::test_a_lock_outlives_its_leader_and_a_whole_restart",
)
COSTLY = (
    "tests/cli/test_imports.py",
    "tests/client/locks/test_names.py::test_lock_run_takes_a_name",
    "tests/client/test_outages.py",
    "tests/client/transport/test_idle.py",
    "tests/cluster/test_real_faults.py",
    "tests/machine/resources/test_lock_cost.py",
    "tests/machine/store/test_accounts.py",
    "tests/machine/store/test_growth.py",
    "tests/machine/store/test_snapshot.py::test_any_changed_byte_is_found_and_changes_nothing",
    "tests/project/test_guide_effects.py",
    "tests/project/test_placement_figures.py",
    "tests/project/test_runner.py::test_a_static_check_decides_a_run_whose_tests_pass",
    "tests/server/connections/test_attacks.py",
    "tests/server/connections/test_parsers_agree.py::test_random_requests_in_random_chunks",
    "tests/server/operations/test_certificates.py",
    "tests/server/operations/test_memory_limit.py",
    "tests/server/operations/test_restarts.py",
    "tests/server/process/test_blocked_log.py",
    "tests/server/process/test_connection_limit.py",
    "tests/server/routes/test_watch.py::test_a_slow_reader_is_disconnected",
    "tests/testing/test_exported_name.py",
    "tests/testing/test_one_cluster.py",
    "tests/testing/test_rising_tokens.py",
)
"""Basic tests that take too much processor time to be quick; `--processor-times` finds them."""
SAMPLED = (
    "tests/client/",
    "tests/consensus/",
    "tests/fuzz/",
    "tests/machine/resources/",
    "tests/machine/test_properties.py",
    "tests/machine/test_slices.py",
    "tests/server/",
)
"""Here, only one case of each parametrized test is quick."""
COMPUTING = (
    "tests/chaos/checkers/",
    "tests/chaos/faults/",
    "tests/chaos/judges/",
    "tests/chaos/mutation/test_catalogue.py",
    "tests/chaos/simulation/",
    "tests/consensus/bootstrap/test_founding.py",
    "tests/consensus/storage/test_journal_crashes.py",
    "tests/consensus/test_random_faults.py",
    "tests/machine/",
)
"""Tests that wait for no real timer. The full build runs them in the others' idle time."""
COMPUTING_EXCEPTIONS = (
    # They signal processes, or compare measured times.
    "tests/chaos/simulation/test_command.py",
    "tests/chaos/simulation/test_pool.py",
    "tests/machine/store/test_growth.py",
)
LONG_FILES = (
    "tests/project/",
    "tests/contrib/etcd/",
    "tests/contrib/test_frameworks.py",
    "tests/cluster/",
    "tests/contrib/",
    "tests/platforms/",
)
"""Paths in which one file can take minutes, the longest first."""


def pytest_configure(config: pytest.Config) -> None:
    """Let plain `pytest` run the quick tests."""
    if not config.option.markexpr and config.args_source is config.ArgsSource.TESTPATHS:
        config.option.markexpr = "quick"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Omit files without a test of the selected tier, which each process would have to import."""
    if not collection_path.is_relative_to(ROOT):
        return None
    name = collection_path.relative_to(ROOT).as_posix()
    return True if is_outside_selection(name, config.option.markexpr) else None


def is_outside_selection(name: str, expression: str) -> bool:
    """Return whether the marker expression rules out every test in a file or folder.

    Only an expression that joins its terms with `and` can do so.
    """
    if not re.fullmatch(r"(not )?\w+( and (not )?\w+)*", expression):
        return False
    terms = expression.split(" and ")
    if "quick" in terms or "basic" in terms:
        return name.startswith(FULL_ONLY) and not _holds_any(name, BASIC_EXCEPTIONS)
    if "computing" in terms:
        return not name.startswith(COMPUTING) and not _holds_any(name, COMPUTING)
    if "not computing" in terms:
        return name.startswith(COMPUTING) and not _holds_any(name, COMPUTING_EXCEPTIONS)
    return False


def _holds_any(name: str, entries: tuple[str, ...]) -> bool:
    """Return whether a file or folder is one of these paths and tests, or contains one."""
    # Without the separator, the folder `sql` would match an entry in `sqlite`.
    return any(entry == name or entry.startswith((f"{name}/", f"{name}::")) for entry in entries)


def pytest_itemcollected(item: pytest.Item) -> None:
    is_eligible = item.nodeid.startswith(BASIC_EXCEPTIONS) or not item.nodeid.startswith(FULL_ONLY)
    if is_eligible and not item.get_closest_marker("slow"):
        item.add_marker(pytest.mark.basic)
    if item.nodeid.startswith(COMPUTING) and not item.nodeid.startswith(COMPUTING_EXCEPTIONS):
        item.add_marker(pytest.mark.computing)


def _quick_tests(items: list[pytest.Item]) -> list[pytest.Item]:
    cases_by_test = defaultdict(list)
    for item in items:
        if item.get_closest_marker("basic") and not item.nodeid.startswith(COSTLY):
            cases_by_test[item.nodeid.partition("[")[0]].append(item)
    quick = []
    for test, cases in cases_by_test.items():
        if test.startswith(SAMPLED):
            # Not always the first case, which would leave the blocking client untested.
            quick.append(cases[zlib.crc32(test.encode()) % len(cases)])
        else:
            quick.extend(cases)
    return quick


@pytest.hookimpl(tryfirst=True)  # before `-m` and `-k` deselect tests
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in _quick_tests(items):
        item.add_marker(pytest.mark.quick)
    # Begin with the long files, so that the workers end together. xdist's own order ends with the
    # files that have the fewest tests, which include the longest.
    if not config.getoption("loadscopereorder", True):
        items.sort(key=lambda item: [not item.nodeid.startswith(one) for one in LONG_FILES])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("basic"):
            patch.setattr(debian, "program", _reject_program)
            patch.setenv("PIP_NO_INDEX", "1")
        return (yield)


def _reject_program(_find: object, what: str, _package: str) -> NoReturn:
    pytest.fail(f"a basic test must not need {what}; mark it `slow` or move it to tests/contrib")
