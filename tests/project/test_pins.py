"""Check that cluster/pins lists exactly the packages that the project needs."""

from __future__ import annotations

import importlib.metadata
import os
import re
import subprocess
import sys
import tomllib

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from cluster import environment
from cluster.environment import canonical, read_pins
from raftcoord.server.connections.binding import TESTED
from tests.project.constraints import all_pins
from tests.project.lowest_versions import (
    RUNS,
    SAMPLE_RUNS,
    SERVER_EXTRA_TESTS,
    lowest_versions,
    stated_versions,
)
from tests.project.runner import FAILED_CHECKS, ROOT

FILES = list(environment.PINS.glob("*.txt"))
PINS = {file.stem: read_pins(file.stem) for file in FILES}
TOOLS = {
    "pytest",
    "pytest-timeout",
    "pytest-xdist",
    "hypothesis",
    "mypy",
    "ruff",
    "import-linter",
    "packaging",
    "PyYAML",
    "uv",
}
UNUSED_BY_TABLES = {"markdown_it_py", "mdurl", "pygments"}
BROWSER = {"playwright"}
BENCH_CLIENTS = {"kazoo", "redis", "uhashring"}
INTEGRATIONS = {
    "aiosqlite",
    "asyncpg",
    "psycopg",
    "psycopg-binary",
    "psycopg2-binary",
    "PyMySQL",
    "SQLAlchemy",
    "opentelemetry-sdk",
    "opentelemetry-exporter-otlp-proto-http",
}


needs_pins = pytest.mark.skipif(
    FAILED_CHECKS not in os.environ, reason="needs the pinned versions; run `python3 -m tests`"
)


def project() -> dict[str, list[Requirement]]:
    table = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    return {
        "runtime": [Requirement(text) for text in table["dependencies"]],
        "optional": [Requirement(text) for text in table["optional-dependencies"]["fast"]],
        "certs": [Requirement(text) for text in table["optional-dependencies"]["certs"]],
        "report": [Requirement(text) for text in table["optional-dependencies"]["chaos"]],
    }


def closure(names: set[str]) -> set[str]:
    """Return `names` and their transitive dependencies on any supported Python version."""
    known: set[str] = set()
    waiting = {canonical(name) for name in names}
    while waiting:
        name = waiting.pop()
        known.add(name)
        for text in importlib.metadata.requires(name) or ():
            needed = Requirement(text)
            versions = ("3.11", "3.12", "3.13", "3.14", "3.15")
            applies = needed.marker is None or any(
                needed.marker.evaluate({"python_version": version, "extra": ""})
                for version in versions
            )
            if applies and canonical(needed.name) not in known:
                waiting.add(canonical(needed.name))
    return known


def names(pins: dict[str, str]) -> set[str]:
    return set(map(canonical, pins))


def test_pins_satisfy_the_declared_ranges() -> None:
    for section, requirements in project().items():
        versions = {canonical(name): version for name, version in PINS[section].items()}
        for requirement in requirements:
            assert requirement.specifier.contains(versions[canonical(requirement.name)])


def test_only_the_extra_server_limits_aiohttp_to_the_tested_minor_version() -> None:
    table = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    (declared,) = map(Requirement, table["optional-dependencies"]["server"])
    assert declared == Requirement("aiohttp>={},<{}".format(*TESTED))
    assert lowest_versions()["aiohttp"] == "3.11"
    pinned = Version(PINS["runtime"]["aiohttp"])
    assert declared.specifier.contains(pinned)
    assert not declared.specifier.contains(f"{pinned.major}.{pinned.minor + 1}")


def test_every_dependency_has_a_lowest_version_to_test() -> None:
    declared = {each.name for section in project().values() for each in section}
    declared -= {each.name for each in project()["report"]}  # the product does not import it
    assert set(lowest_versions()) >= declared | {"psycopg", "pymysql", "tooz", "opentelemetry-sdk"}


def test_the_tests_for_the_lowest_versions_exist() -> None:
    words = [word for run in (*RUNS, *SAMPLE_RUNS, SERVER_EXTRA_TESTS) for word in run]
    assert [word for word in words if "/" in word and not (ROOT / word).exists()] == []


def test_manual_states_the_declared_lowest_versions() -> None:
    for name in "psycopg", "pymysql", "tooz", "opentelemetry-sdk":
        assert stated_versions()[name] == lowest_versions()[name]


@needs_pins
def test_pins_match_the_transitive_dependencies() -> None:
    declared = {requirement.name for requirement in project()["runtime"]}
    runtime = names(PINS["runtime"])
    assert closure(declared) - UNUSED_BY_TABLES == runtime
    report = closure({requirement.name for requirement in project()["report"]})
    assert report == names(PINS["report"])
    tests = closure(TOOLS | INTEGRATIONS | BROWSER | BENCH_CLIENTS)
    grpc = closure({"h2", "protobuf"})
    assert grpc == names(PINS["grpc"])
    assert tests - runtime - report - grpc == names(PINS["tests"])


def test_the_dev_group_has_the_pins_of_the_tests() -> None:
    group = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]["dev"]
    pins = read_pins(*environment.GROUPS["tests"], *environment.OPTIONAL["tests"])
    assert set(group) == {f"{name}=={version}" for name, version in pins.items()}


def test_each_package_has_one_pin() -> None:
    assert len(names(all_pins())) == sum(file.read_text().count("==") for file in FILES)


@pytest.mark.slow
def test_pip_in_a_test_rejects_other_versions() -> None:
    install = [sys.executable, "-m", "pip", "install", "--dry-run", "--no-index", "ruff==0.1"]
    done = subprocess.run(install, capture_output=True, text=True)
    assert "(constraint) ruff==" in done.stdout, done.stdout + done.stderr


@needs_pins
def test_optional_pins_match_their_dependencies() -> None:
    pytest.importorskip("uvloop")
    pytest.importorskip("cryptography")
    for section in ("optional", "certs"):
        declared = {requirement.name for requirement in project()[section]}
        assert closure(declared) == names(PINS[section])


def test_the_used_parts_of_rich_work_without_its_dependencies() -> None:
    imports = {
        module
        for package in ("raftcoord", "cluster", "chaos", "bench")
        for file in (ROOT / package).rglob("*.py")
        for module in re.findall(r"from rich\S* import [\w, ]+|import rich\S*", file.read_text())
    }
    program = [
        "import sys; sys.modules.update(pygments=None, markdown_it=None, mdurl=None)",
        *imports,
        "table = Table('title'); table.add_row('cell'); Console(force_terminal=True).print(table)",
    ]
    assert b"cell" in subprocess.check_output([sys.executable, "-c", "\n".join(program)])


@needs_pins
def test_installed_versions_match_the_pins() -> None:
    for name, version in read_pins("runtime", "report", "tests").items():
        assert importlib.metadata.version(name) == version
