"""`python3 -m tests.project.lowest_versions`: run tests with the oldest dependencies.

It installs the lowest version that `pyproject.toml` allows for each dependency of the product, and
that docs/start/install.md states for each integration, into temporary environments. Arguments
replace the default selection of tests. In a new clone, run `python3 -m tests` first: a local
cluster needs its `.venv`.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
import venv
from collections.abc import Sequence
from itertools import starmap
from pathlib import Path

from cluster.environment import ROOT, Environment, Pin
from tests.project.constraints import write_constraints

TOOL_EXTRAS = ("bench", "chaos", "docs")
"""Extras that the product does not import."""
TEST_TOOLS = ("pytest", "pytest-timeout", "pytest-xdist", "hypothesis", "greenlet")
DATABASE_LIBRARIES = ("psycopg-binary", "psycopg2-binary", "asyncpg", "sqlalchemy")
COMPANIONS = {
    "click": "8.1.3",
    "kombu": "5.3.0",
    "redis": "4.6.0",
    "werkzeug": "2.3.0",
    "flask-sqlalchemy": "3.0.5",
    "starlette": "0.36.3",
    "httpx": "0.27.0",
    "fakeredis": "2.20.0",
}
"""Versions of other packages that fit the oldest integrations."""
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
INSTALLING_TESTS = ("frameworks", "greenlets", "lock_holders", "tooz")
"""Tests that build environments of their own, and are all marked `slow`."""
SERVER_EXTRA_TESTS = tuple(
    f"tests/server/connections/test_{name}.py"
    for name in ("attacks", "binding", "heads", "parsers_agree", "reading", "reads")
)
"""Tests of the node's own HTTP parser, and of limits that an older aiohttp lacks."""
QUICK = ("-m", "not slow", "-n", "6", "--dist", "worksteal")
RUNS = (
    (*QUICK, *TESTS, *(f"--ignore={path}" for path in SERVER_EXTRA_TESTS)),
    (
        *("-n", "3", "--dist", "loadfile", "-k", "not killed and not crontab and not commands_of"),
        *(f"tests/contrib/test_{name}.py" for name in INSTALLING_TESTS),
    ),
)
"""Arguments for pytest."""


def lowest_versions(extra: str | None = None) -> dict[str, str]:
    """Return the lowest declared version of each dependency. Raises ValueError if one has none.

    Args:
        extra: return only what this extra declares.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    optional = [text for name in extras if name not in TOOL_EXTRAS for text in extras[name]]
    versions = {}
    for text in extras[extra] if extra else (*optional, *project["dependencies"]):
        found = re.match(r"([\w-]+)[>=]=([\d.]+)", text)
        if found is None:
            raise ValueError(f"pyproject.toml: {text} has no lowest version; add one with >=")
        versions[found[1]] = found[2]
    return versions


def stated_versions() -> dict[str, str]:
    """Return the oldest version of each integration, as the manual states it."""
    _, section = (ROOT / "docs/start/install.md").read_text().split("## Oldest versions")
    return dict(re.findall(r"[|,] ([\w-]+) (\d[\d.]*)", section.lower()))


def main(arguments: list[str]) -> int:
    versions = stated_versions() | lowest_versions()
    versions |= {f"{name}-binary": versions[name] for name in ("psycopg", "psycopg2")}
    pins = Environment.of_project().pins
    tools = [str(pin) for pin in pins["tests"] if pin.name in TEST_TOOLS]
    print(*starmap(Pin, versions.items()), flush=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        venv.create(folder, with_pip=True)
        python = folder / "bin" / "python"
        external = {pin.name.lower(): pin.version for pin in pins["external"]}
        own = external | versions
        del own["pytest"]  # this project's tests need the pinned version
        constraints = write_constraints(folder, starmap(Pin, own.items()))
        variables = {**os.environ, "PIP_CONSTRAINT": constraints, "PYTHONPATH": str(ROOT)}
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        install = [python, "-m", "pip", "install", "-q"]
        packages = [*lowest_versions(), *DATABASE_LIBRARIES, *tools]
        subprocess.run([*install, *packages], env=variables, check=True)
        # Tests that build their own environments inherit the constraints.
        write_constraints(folder, starmap(Pin, (external | versions | COMPANIONS).items()))

        def test(run: Sequence[str]) -> int:
            return subprocess.call([python, "-m", "pytest", "-q", *run], cwd=ROOT, env=variables)

        if arguments:
            return test(arguments)
        statuses = [test(run) for run in RUNS]
        server = lowest_versions("server")
        write_constraints(folder, starmap(Pin, (own | server).items()))
        subprocess.run([*install, *server], env=variables, check=True)
        statuses.append(test((*QUICK, *SERVER_EXTRA_TESTS)))
        return int(any(statuses))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
