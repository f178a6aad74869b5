"""`python3 -m tests`: its exit status, its selection of tests, and the rules of its tiers."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.environment import INSTALL
from tests import debian
from tests.debian import program
from tests.project.runner import ALL, FAILED_CHECKS, ROOT, main, pytest_arguments
from tests.project.skips import FORBID_SKIPS
from tests.project.tiers import (
    BASIC_EXCEPTIONS,
    COMPUTING,
    COMPUTING_EXCEPTIONS,
    COSTLY,
    FULL_ONLY,
    LONG_FILES,
    SAMPLED,
    is_outside_selection,
)

PROGRAM = """
import sys
from tests.project import runner
runner.CHECKS = (runner.Check("planted", (sys.executable, "-c", f"exit({sys.argv[1]})")),)
runner.main(["--collect-only", "-q", sys.argv[2]])
"""
"""Runs one check that exits with a given status, and then a pytest session that succeeds."""


@pytest.mark.parametrize("status", [0, 1], ids=["passed", "failed"])
def test_a_static_check_decides_a_run_whose_tests_pass(status: int) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(status), __file__],
        cwd=ROOT,
        env={**os.environ, FAILED_CHECKS: ""},
        capture_output=True,
        text=True,
    )
    assert done.returncode == status, done.stdout + done.stderr
    summary = done.stdout.splitlines()[-2:]
    assert any("planted" in line for line in summary) == bool(status)


@pytest.mark.parametrize(
    ("line", "selection"),
    [
        ("", "quick"),
        ("--fast -k cluster", "quick"),
        ("tests/contrib -x", "not slow"),
        ("./tests/contrib/postgres/two_phase/test_postgres.py::test_a", "not slow"),
        ("--all", ALL),
        ("--fast --all tests/contrib", ALL),
    ],
)
def test_arguments_select_a_tier(line: str, selection: str) -> None:
    arguments = pytest_arguments(line.split())
    assert arguments[:2] == ["-m", selection]
    assert not {"--fast", "--all"} & set(arguments)


@pytest.mark.parametrize(
    "name",
    sorted(
        {
            *FULL_ONLY,
            *BASIC_EXCEPTIONS,
            *COSTLY,
            *SAMPLED,
            *COMPUTING,
            *COMPUTING_EXCEPTIONS,
            *LONG_FILES,
        }
    ),
)
def test_tiers_name_existing_tests(name: str) -> None:
    path, _, function = name.partition("::")
    assert (ROOT / path).exists()
    assert not function or f"def {function}(" in (ROOT / path).read_text()


@pytest.mark.parametrize(
    ("name", "expression", "is_omitted"),
    [
        ("tests/contrib/sql", "basic and not quick", True),
        ("tests/contrib/sqlite", "basic and not quick", False),
        ("tests/contrib/sql", "quick or not quick", False),
        ("tests/cluster", "computing and not basic", True),
        ("tests/cluster", "computing and not basic or slow", False),
        ("tests/chaos", "computing and not basic", False),
        ("tests/machine/test_apply.py", "computing and not basic", False),
        ("tests/machine/test_apply.py", "not basic and not computing", True),
        ("tests/machine/store", "not basic and not computing", False),
        ("tests/machine/store/test_growth.py", "not basic and not computing", False),
        ("tests/cluster", "not basic and not computing", False),
    ],
)
def test_only_files_without_a_selected_test_are_omitted(name, expression, is_omitted):
    assert is_outside_selection(name, expression) == is_omitted


def test_no_module_imports_a_test_file():
    imports = re.compile(r"^\s*(?:from|import) tests\S*(?:\.| import )test_", re.M)
    assert [path for path in ROOT.glob("tests/**/*.py") if imports.search(path.read_text())] == []


def test_a_basic_test_cannot_use_or_install_other_programs() -> None:
    with pytest.raises(pytest.fail.Exception, match="must not need a shell"):
        debian.program(lambda: "/bin/sh", "a shell", "dash")
    assert os.environ["PIP_NO_INDEX"] == "1"


@pytest.mark.parametrize(("asked", "expected"), [("", []), ("0", []), ("1", ["absent"])])
def test_system_packages_are_installed_only_on_request(asked, expected, monkeypatch, tmp_path):
    installed = []
    monkeypatch.setenv(INSTALL, asked)
    monkeypatch.setattr(debian, "_install", installed.append)
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("shutil.which", lambda name: name)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(pytest.skip.Exception, match="package is absent"):
        program(lambda: None, "program", "absent")
    assert installed == expected


@pytest.mark.parametrize("line", ["--fast", "--fast --all", "--fast tests/contrib"])
def test_the_runner_requests_no_system_packages(line, monkeypatch):
    environments = []
    monkeypatch.setattr("os.environ", {})
    monkeypatch.setattr("os.execve", lambda *arguments: environments.append(arguments[2]))
    main(line.split())
    assert [INSTALL in environment for environment in environments] == [False]


def collected(selection: str) -> set[str]:
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", selection]
    output = subprocess.check_output(command, cwd=ROOT, env=os.environ | {FAILED_CHECKS: ""})
    return {line for line in output.decode().splitlines() if "::" in line}


@pytest.mark.slow
def test_quick_tests_cover_each_package_and_both_clients_and_kill_a_leader():
    quick = collected("quick")
    packages = {file.parent.name for file in ROOT.glob("tests/*/__init__.py")}
    assert {test.split("/")[1] for test in quick} == packages - {"platforms"}
    assert any("test_a_lock_outlives_its_leader" in test for test in quick)
    for client in "[sync", "[async":
        assert sum(client in test for test in quick) > 50


SKIPPING = """
import pytest
def test_in_the_body(): pytest.skip("there is no etcd")
@pytest.mark.skipif(True, reason="curl is not installed")
def test_by_a_mark(): pass
def test_for_the_kernel(): pytest.skip("there is no IPv6 here")
@pytest.mark.xfail
def test_expected_failure(): assert False
"""


@pytest.mark.parametrize(
    ("forbid", "summary"),
    [("", "4 skipped, 1 xfailed in"), ("1", "1 failed, 1 skipped, 1 xfailed, 2 errors in")],
    ids=["allowed", "forbidden"],
)
def test_skips_for_missing_programs(forbid: str, summary: str, tmp_path: Path) -> None:
    (tmp_path / "test_functions.py").write_text(SKIPPING)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('absent')")
    options = ["-q", "-p", "tests.project.skips", "--continue-on-collection-errors"]
    variables = {
        FORBID_SKIPS: forbid,
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=os.environ | variables,
        capture_output=True,
        text=True,
    )
    assert done.stdout.splitlines()[-1].startswith(summary), done.stdout + done.stderr
    assert done.returncode == bool(forbid)
