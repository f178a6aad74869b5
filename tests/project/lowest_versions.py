"""`python3 -m tests.project.lowest_versions`: run tests with the oldest dependencies.

It installs the lowest version that `pyproject.toml` allows for each dependency of the product into
a temporary environment. Arguments replace the default selection of tests.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from pathlib import Path

from cluster.environment import ROOT, Environment, Pin
from tests.project.constraints import write_constraints

TOOL_EXTRAS = ("bench", "chaos", "docs")
"""Extras that the product does not import."""
TEST_TOOLS = (
    *("pytest", "pytest-timeout", "pytest-xdist", "hypothesis"),
    *("SQLAlchemy", "greenlet", "asyncpg", "psycopg2-binary"),
)
TESTS = (
    # Of the state machine and consensus, only the parts that encode, hash or use sockets.
    *("tests/machine/compatibility", "tests/machine/resources/test_hashring.py"),
    *("tests/machine/store/test_snapshot.py", "tests/machine/test_stories.py"),
    *("tests/consensus/bootstrap", "tests/consensus/node", "tests/consensus/transport"),
    # Of the clients, only the parts that connect, encode values and hash.
    *("tests/client/transport", "tests/client/keys", "tests/client/test_rings.py"),
    *(f"tests/{name}" for name in ("server", "simple", "cli", "testing", "fuzz")),
    *("tests/contrib/sagas", "tests/contrib/test_postgres.py"),
)
RUNS = (
    ("-m", "not slow", "-n", "6", "--dist", "worksteal", *TESTS),
    ("tests/contrib/test_tooz.py",),
)
"""Arguments for pytest. The tests of the tooz driver are all marked `slow`."""


def lowest_versions() -> dict[str, str]:
    """Return the lowest declared version of each dependency. Raises ValueError if one has none."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    optional = [text for name in extras if name not in TOOL_EXTRAS for text in extras[name]]
    versions = {}
    for text in (*project["dependencies"], *optional):
        found = re.match(r"([\w-]+)[>=]=([\d.]+)", text)
        if found is None:
            raise ValueError(f"pyproject.toml: {text} has no lowest version; add one with >=")
        versions[found[1]] = found[2]
    return versions


def main(arguments: list[str]) -> int:
    versions = lowest_versions()
    versions["psycopg-binary"] = versions["psycopg"]
    pins = Environment.of_project().pins
    tools = [str(pin) for pin in pins["tests"] if pin.name in TEST_TOOLS]
    lowest = [Pin(name, version) for name, version in versions.items()]
    print(*lowest, flush=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        venv.create(folder, with_pip=True)
        python = folder / "bin" / "python"
        # Tests that build their own environments inherit the constraints.
        external = [pin for pin in pins["external"] if pin.name not in versions]
        constraints = write_constraints(folder, lowest + external)
        variables = {**os.environ, "PIP_CONSTRAINT": constraints, "PYTHONPATH": str(ROOT)}
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        install = [python, "-m", "pip", "install", "-q", *versions, *tools]
        subprocess.run(install, env=variables, check=True)
        statuses = [
            subprocess.call([python, "-m", "pytest", "-q", *run], cwd=ROOT, env=variables)
            for run in ([arguments] if arguments else RUNS)
        ]
        return int(any(statuses))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
