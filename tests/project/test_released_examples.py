"""The examples in the previous release's README and guides run against this build.

The tests of today's manual already run each example that has stayed as it was. So these tests run
only the pages from which a code block has disappeared, and the example programs that have changed.
"""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.project.reader import DOCS, blocks
from tests.project.runner import ROOT
from tests.project.tour import README, RUN_ELSEWHERE, Tour, pages_of
from tests.released import LATEST, released_manual

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]


class Check(NamedTuple):
    """The tests that run a released page which needs other software, or an example program.

    Attributes:
        tests: pytest's ids.
        released_files: test files that depend on the page's text, and so come from the release.
        changed_cases: pytest's ids of cases whose result the changelog lists as changed.
    """

    tests: tuple[str, ...]
    released_files: tuple[str, ...] = ()
    changed_cases: tuple[str, ...] = ()


FRAMEWORKS = "tests/contrib/test_frameworks.py"
SHOP = Check(
    tests=(
        "tests/project/test_shop.py::test_served_shop_responds_as_the_page_shows",
        "tests/project/test_shop.py::test_own_tests_pass[postgresql]",
    ),
    # The default timeout is no longer an hour.
    changed_cases=("test_shop.py::test_hanging_payment_is_refunded",),
)
SHOP_MODULES = "check", "checkout", "database", "load", "main", "payments", "test_shop"
CHECKS = {
    "guides/examples.md": SHOP,
    **{f"examples/shop/{module}.py": SHOP for module in SHOP_MODULES},
    "guides/frameworks.md": Check(
        tests=(
            f"{FRAMEWORKS}::test_response_matches_the_database_after_each_fault",
            f"{FRAMEWORKS}::test_fastapi_application_passes_its_test",
            f"{FRAMEWORKS}::test_django_application_passes_its_tests_twice",
        ),
        released_files=("tests/contrib/recipe_cases.py",),
        # The fence rejects a grant that the client knows to be lost.
        changed_cases=("test_cases.py::test_commit_counts_despite_a_lost_lock[before the fence",),
    ),
    "guides/schedules.md": Check(
        tests=(f"{FRAMEWORKS}::test_cases_of_the_schedulers[cases]",),
    ),
}


def changed_pages(docs: Path) -> list[str]:
    """Return the pages in `docs` with a code block that today's manual lacks."""
    return [
        page
        for page in (README, *pages_of(docs), "zh.md")
        if not (DOCS / page).exists() or set(blocks(str(docs / page))) - set(blocks(f"docs/{page}"))
    ]


def changed_programs(docs: Path) -> list[str]:
    """Return the files in `docs/examples` that differ from today's."""
    names = [file.relative_to(docs) for file in docs.glob("examples/**/*.py")]
    return [
        name.as_posix()
        for name in names
        if not (DOCS / name).exists() or (docs / name).read_text() != (DOCS / name).read_text()
    ]


def test_pages_run_in_order(tmp_path: Path, subtests: pytest.Subtests) -> None:
    docs = released_manual(LATEST) / "docs"
    pages = [page for page in changed_pages(docs) if page not in RUN_ELSEWHERE]
    tour = Tour(tmp_path, docs)
    try:
        for page in dict.fromkeys([README, *pages]):  # the README starts the cluster
            with subtests.test(page=page):
                tour.follow(page)
    finally:
        tour.manage("down")


def test_each_other_changed_example_has_a_check() -> None:
    docs = released_manual(LATEST) / "docs"
    pages = [page for page in changed_pages(docs) if page in RUN_ELSEWHERE]
    assert {*pages, *changed_programs(docs)} == set(CHECKS)


@pytest.mark.parametrize("check", dict.fromkeys(CHECKS.values()), ids=lambda check: check.tests[0])
def test_example_passes_its_tests(check: Check, tmp_path: Path) -> None:
    released = released_manual(LATEST)
    for folder in "raftcoord", "cluster", "tests":
        shutil.copytree(ROOT / folder, tmp_path / folder)
    for name in "pyproject.toml", "LICENSE":
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(released / "docs", tmp_path / "docs")
    for name in "README.md", *check.released_files:
        shutil.copy(released / name, tmp_path / name)
    # Through the environment, because these tests start pytest again.
    options = shlex.join(f"--deselect={case}" for case in check.changed_cases)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *check.tests],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(tmp_path), "PYTEST_ADDOPTS": options},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout.splitlines()[-1]
