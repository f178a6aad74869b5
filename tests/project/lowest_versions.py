"""`python3 -m tests.project.lowest_versions`: run the quick tests with the oldest dependencies.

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

from cluster.environment import ROOT, Environment

TOOL_EXTRAS = ("bench", "chaos", "docs")
"""Extras that the product does not import."""
TEST_TOOLS = (
    *("pytest", "pytest-timeout", "pytest-xdist", "hypothesis"),
    *("SQLAlchemy", "greenlet", "asyncpg", "psycopg2-binary"),
)
QUICK_TESTS = (
    *(f"tests/{name}" for name in ("machine", "consensus", "server", "client", "simple", "cli")),
    "tests/testing",
    "tests/fuzz",
    "tests/contrib/sagas",
    "tests/contrib/test_postgres.py",
    "tests/contrib/test_tooz.py",
)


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
    tools = [str(pin) for pin in Environment.of_project().pins["tests"] if pin.name in TEST_TOOLS]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        venv.create(folder, with_pip=True)
        constraints, python = folder / "constraints.txt", folder / "bin" / "python"
        constraints.write_text("".join(f"{name}=={low}\n" for name, low in versions.items()))
        print(constraints.read_text(), flush=True)
        # Tests that build their own environments inherit the constraints.
        variables = {**os.environ, "PIP_CONSTRAINT": str(constraints), "PYTHONPATH": str(ROOT)}
        install = [python, "-m", "pip", "install", "-q", *versions, *tools]
        subprocess.run(install, env=variables, check=True)
        selection = arguments or ["-n", "2", "--dist", "worksteal", *QUICK_TESTS]
        pytest = [python, "-m", "pytest", "-q", "-m", "not slow", *selection]
        return subprocess.run(pytest, cwd=ROOT, env=variables).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
