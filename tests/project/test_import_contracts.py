"""Check that each import contract in pyproject.toml detects a forbidden import."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.project.runner import CHECKS, ROOT

PACKAGES = (
    "errors", "commands", "hashring", "machine", "consensus", "server", "client", "simple",
    "testing", "contrib", "cli",
)  # fmt: skip
COMMAND = next(check.command for check in CHECKS if check.name == "import contract")

FORBIDDEN = [
    # Importing module, imported module, and the contract that must fail.
    ("raftcoord.errors", "raftcoord.commands", "layers"),
    ("raftcoord.commands", "raftcoord.machine", "layers"),
    ("raftcoord.commands", "raftcoord.hashring", "layers"),
    ("raftcoord.machine", "raftcoord.consensus", "layers"),
    ("raftcoord.consensus", "raftcoord.machine", "layers"),
    ("raftcoord.machine", "raftcoord.server", "layers"),
    ("raftcoord.client", "raftcoord.server", "layers"),
    ("raftcoord.client", "raftcoord.simple", "layers"),
    ("raftcoord.server", "raftcoord.cli", "layers"),
    ("raftcoord.contrib", "raftcoord.testing", "layers"),
    ("raftcoord.unlisted", "raftcoord.errors", "layers"),
    ("raftcoord.server", "cluster.main", "product"),
    ("raftcoord.cli", "tests", "product"),
    ("raftcoord.machine", "time", "machine"),
    ("raftcoord.machine", "asyncio", "machine"),
    ("raftcoord.machine", "logging", "machine"),
    ("raftcoord.hashring", "random", "machine"),
    ("raftcoord.consensus", "raftcoord.commands", "consensus"),
    ("raftcoord.server", "pysyncobj.syncobj", "engine"),
    ("raftcoord.consensus.node", "pysyncobj", "engine"),
    ("raftcoord.server", "raftcoord.hashring", "server"),
    ("raftcoord.simple", "raftcoord.server", "simple"),
    ("raftcoord.simple", "raftcoord.machine", "simple"),
    ("raftcoord.consensus", "pickle", "pickle"),
    ("cluster.main", "raftcoord.machine", "cluster"),
    ("cluster.main", "chaos", "cluster"),
    ("raftcoord.consensus.raft.core", "raftcoord.consensus.node", "cycles"),
    ("raftcoord.hashring", "raftcoord.machine", "cycles"),
]
ALLOWED = [
    ("raftcoord.commands", "raftcoord.errors"),
    ("raftcoord.machine", "raftcoord.hashring"),
    ("raftcoord.consensus", "raftcoord.errors"),
    ("raftcoord.consensus.raft.core", "pysyncobj"),
    ("raftcoord.consensus.node", "raftcoord.consensus.raft.core"),
    ("raftcoord.server", "raftcoord.consensus"),
    ("raftcoord.server", "raftcoord.machine"),
    ("raftcoord.client", "raftcoord.hashring"),
    ("raftcoord.simple", "raftcoord.client"),
    ("raftcoord.testing", "raftcoord.server"),
    ("raftcoord.cli", "raftcoord.simple"),
    ("cluster.main", "raftcoord.server"),
    ("cluster.main", "raftcoord.simple"),
    ("chaos", "raftcoord.machine"),
    ("tests", "raftcoord.consensus"),
]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Create a skeleton of the project that contains only allowed imports."""
    files = [f"raftcoord.{package}" for package in PACKAGES]
    files += ["raftcoord.consensus.raft", "raftcoord.consensus.raft.core"]
    files += ["raftcoord.consensus.node", "cluster.main"]
    for module in files:
        add(tmp_path, module, "")
    for root in ("raftcoord", "cluster", "chaos", "bench", "tests"):
        add(tmp_path, root, "")
    for importer, imported in ALLOWED:
        add(tmp_path, importer, f"import {imported}\n")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    return tmp_path


def add(project: Path, module: str, line: str) -> None:
    folder = project.joinpath(*module.split("."))
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "__init__.py").open("a") as file:
        file.write(line)


def lint(project: Path, contract: str) -> tuple[int, str]:
    done = subprocess.run(
        [sys.executable, *COMMAND[1:], "--no-cache", "--contract", contract],
        cwd=project,
        capture_output=True,
        text=True,
    )
    return done.returncode, done.stdout + done.stderr


def contracts() -> list[str]:
    config = tomllib.loads((ROOT / "pyproject.toml").read_text())
    return [contract["id"] for contract in config["tool"]["importlinter"]["contracts"]]


def test_allowed_imports_pass(project: Path) -> None:
    done = subprocess.run(COMMAND, cwd=project, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(("importer", "imported", "contract"), FORBIDDEN)
def test_forbidden_import_breaks_its_contract(
    project: Path, importer: str, imported: str, contract: str
) -> None:
    add(project, importer, f"import {imported}\n")
    code, output = lint(project, contract)
    assert code == 1, output
    assert "0 kept, 1 broken" in output


def test_every_contract_has_a_failing_case() -> None:
    assert set(contracts()) == {contract for _, _, contract in FORBIDDEN}
