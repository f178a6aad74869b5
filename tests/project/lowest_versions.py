"""`python3 -m tests.project.lowest_versions`: run tests with the oldest dependencies.

It installs the lowest version that `pyproject.toml` allows for each dependency of the product, and
that docs/start/install.md states for each integration, into temporary environments. `--sample`
selects a few tests for each dependency; other arguments replace those for pytest. In a new clone,
run `python3 -m tests` first: its `.venv` has uv, and runs the local clusters. The variable `PYTHON`
selects another interpreter.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from cluster.environment import ROOT, is_in_venv, read_pins, reexec
from tests.contrib.harness.environment import uv
from tests.project.constraints import write_constraints

TOOL_EXTRAS = ("bench", "chaos", "docs")
"""Extras that the product does not import."""
TEST_TOOLS = ("pytest", "pytest-timeout", "pytest-xdist", "hypothesis", "greenlet", "uv")
DATABASE_LIBRARIES = ("psycopg-binary", "psycopg2-binary", "asyncpg", "aiosqlite", "sqlalchemy")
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


def files(folder: str, names: str) -> tuple[str, ...]:
    """Return the paths of test files, given their names without `test_` and `.py`."""
    return tuple(f"tests/{folder}/test_{name}.py" for name in names.split())


DEPENDENCY_TESTS = (
    # msgspec, msgpack and xxhash
    *("tests/machine/compatibility", "tests/fuzz"),
    *files("machine/resources", "hashring"),
    *files("machine/store", "snapshot"),
    *files("machine", "stories"),
    *files("consensus/transport", "frames handshake"),
    *files("server/process", "config"),
    *files("server/routes", "etcd keys openapi transactions"),
    *files("client/keys", "store"),
    *files("simple", "hashing"),
    # aiohttp and uvloop
    *files("server/connections", "access half_closed server stream"),
    *files("server/handling", "bad_input client_certificates"),
    *files("server/routes", "etcd_watch simple_protocol watch"),
    *files("server/saga_callbacks", "callbacks name_server query responses"),
    *files("client/transport", "access credentials proxies rejections watch_nodes"),
    # h2 and protobuf
    "tests/server/grpc",
    # prometheus-client, OpenTelemetry and cryptography
    *files("server/operations", "certificates escaping metrics traces"),
    # click and rich
    *files("cli", "access certs keys manual output proxies serve transactions views"),
    # The database drivers and SQLAlchemy
    *files("contrib/postgres", "begin_hooks drivers outbox steps waits"),
    *files("contrib/postgres/two_phase", "postgres"),
    *files(
        "contrib/sql", "async_transactions begin_hooks cancellation fences orm_sessions senders"
    ),
    *files("contrib/sql", "stale_objects"),
    *files("contrib/sqlite", "sqlite"),
)
"""Tests of the code that calls each dependency."""
DEPENDENCY_SAMPLE = (
    *files("machine/compatibility", "encoding"),
    *files("simple", "hashing"),
    *files("server/connections", "server stream"),
    *files("server/handling", "bad_input"),
    *files("server/saga_callbacks", "callbacks"),
    *files("client/transport", "credentials"),
    *files("server/grpc", "calls"),
    *files("server/operations", "metrics traces"),
    *files("cli", "certs keys views"),
    *files("contrib/sql", "cancellation fences"),
    *files("contrib/sqlite", "sqlite"),
)
"""The part of `DEPENDENCY_TESTS` that each build runs. It uses every dependency, and must reach the
code that exists only for an old version."""
PYTHON_TESTS = (
    *files("client/runtime", "background callables forks interpreter"),
    *files("client/locks", "helper_tasks interruptions orphans thread_pools"),
    *files("client/members", "endings forks"),
    *files("consensus/transport", "tls transport"),
    *files("consensus/storage", "journal_real real_file"),
    *("tests/client/lifetimes", "tests/testing"),
)
"""Basic tests of code that depends on Python's version. CI runs the others only on the newest."""
INSTALLING_TESTS = (
    *files("contrib", "frameworks"),
    *files("contrib/client", "greenlets lock_holders"),
    *files("contrib/tooz", "tooz"),
)
"""Tests that build environments of their own, and are all marked `slow`."""
SERVER_EXTRA_TESTS = files(
    "server/connections", "attacks binding heads parsers_agree reading reads"
)
"""Tests of the node's own HTTP parser, and of limits that an older aiohttp lacks."""
QUICK = ("-m", "not slow", "-n", "3", "--dist", "loadfile")
RUNS = (
    (*QUICK, *DEPENDENCY_TESTS, *PYTHON_TESTS),
    (
        # One file takes 9/10 of the time and mostly waits, so the workers share its tests.
        *("-n", "3", "--dist", "load", "-k", "not killed and not crontab and not commands_of"),
        *INSTALLING_TESTS,
    ),
)
"""Arguments for pytest."""
SAMPLE_RUNS = (
    (*QUICK, *DEPENDENCY_SAMPLE, *PYTHON_TESTS),
    ("-k", "in_web_frameworks", *files("contrib", "frameworks")),
)


def lowest_versions(extra: str | None = None) -> dict[str, str]:
    """Return the lowest declared version of each dependency. Raises ValueError if one has none.

    The names are in lower case, like those of `stated_versions`.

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
        versions[found[1].lower()] = found[2]
    return versions


def stated_versions() -> dict[str, str]:
    """Return the oldest version of each integration, as the manual states it."""
    _, section = (ROOT / "docs/start/install.md").read_text().split("## Oldest versions")
    return dict(re.findall(r"[|,] ([\w-]+) (\d[\d.]*)", section.lower()))


def main(arguments: list[str]) -> int:
    versions = stated_versions() | lowest_versions()
    versions |= {f"{name}-binary": versions[name] for name in ("psycopg", "psycopg2")}
    tools = [f"{name}=={read_pins('tests')[name]}" for name in TEST_TOOLS]
    print(*map("==".join, versions.items()), flush=True)
    interpreter = os.environ.get("PYTHON", sys.executable)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        python = folder / "bin" / "python"
        external = {name.lower(): version for name, version in read_pins("external").items()}
        own = external | versions
        del own["pytest"]  # this project's tests need the pinned version
        os.environ["PIP_CONSTRAINT"] = write_constraints(folder, own)
        variables = {**os.environ, "PYTHONPATH": str(ROOT)}
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        uv("venv", "--no-project", "--allow-existing", "--python", interpreter, folder)
        uv("pip", "install", "--python", python, *lowest_versions(), *DATABASE_LIBRARIES, *tools)
        # Tests that build their own environments inherit the constraints.
        write_constraints(folder, external | versions | COMPANIONS)

        def test(run: Sequence[str]) -> int:
            command = [python, "-m", "pytest", "-q", "--early-failures", *run]
            return subprocess.call(command, cwd=ROOT, env=variables)

        if arguments == ["--sample"]:
            statuses = [test(run) for run in SAMPLE_RUNS]
            return int(any(statuses))
        if arguments:
            return test(arguments)
        statuses = [test(run) for run in RUNS]
        server = lowest_versions("server")
        write_constraints(folder, own | server)
        uv("pip", "install", "--python", python, *server)
        statuses.append(test((*QUICK, *SERVER_EXTRA_TESTS)))
        return int(any(statuses))


if __name__ == "__main__":
    if find_spec("uv") is None and not is_in_venv():
        reexec()
    sys.exit(main(sys.argv[1:]))
